//! Tests of flow control.
