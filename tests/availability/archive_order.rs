//! An archive under clocks that are stepped, primaries that return, and servers that are not its own.
