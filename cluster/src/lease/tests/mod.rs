//! Tests of lease holders and granters together.

mod schedules;
