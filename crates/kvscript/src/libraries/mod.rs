//! The libraries that Redis adds to Lua's own, and patterns that can be stopped.

mod bits;
pub(crate) mod json;
mod msgpack;
mod output;
mod pack;
pub(crate) mod patterns;
pub(crate) mod tables;

use mlua_sys::*;
use std::ffi::CStr;

/// Pushes the library's table.
pub(crate) type Open = unsafe fn(*mut lua_State);

/// The libraries by their global names.
pub(crate) const LIBRARIES: &[(&CStr, Open)] =
    &[(c"bit", bits::open), (c"cjson", json::open), (c"cmsgpack", msgpack::open), (c"struct", pack::open)];

#[cfg(test)]
mod tests;
