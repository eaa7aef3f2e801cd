//! Golden bytes and fuzz targets of the messages between nodes.

mod fuzz;
mod golden;
