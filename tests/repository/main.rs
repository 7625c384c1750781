//! Checks the source code and the documentation.

mod ci;
mod documents;
mod features;
mod tidy;

use lictor_test_support as support;
