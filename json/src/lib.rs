//! JSON documents in a packed form, and JSONPath.
