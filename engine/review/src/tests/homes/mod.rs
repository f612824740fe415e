//! The checks of what homes report.

mod register;
mod several;
