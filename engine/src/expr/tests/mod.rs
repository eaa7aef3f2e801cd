//! Property tests and fuzz targets of the expression language.

mod fuzz;
mod properties;
