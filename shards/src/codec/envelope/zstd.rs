//! Zstandard frames that come in chunks.

use super::FrameState;
use zstd_safe::{DCtx, DParameter, InBuffer, OutBuffer};

/// A frame may ask for a window of 8 MiB, as compression levels up to 19 do. Valkey's level needs 2 MiB.
const WINDOW_BITS_MAX: u32 = 23;
/// The output of one step. Small, as it is zeroed first, also for a single short command.
const STEP_BYTES: usize = 16 << 10;

pub(super) struct ZstdFrames {
    context: DCtx<'static>,
    /// The last step has filled its output, so the context may hold more.
    has_more: bool,
}

impl ZstdFrames {
    pub(super) fn new() -> Result<ZstdFrames, String> {
        let mut context = DCtx::try_create().ok_or("no memory for Zstandard")?;
        context.set_parameter(DParameter::WindowLogMax(WINDOW_BITS_MAX)).map_err(reason)?;
        Ok(ZstdFrames { context, has_more: false })
    }

    /// Takes all of `input`, yields output, or reaches the end of a frame.
    pub(super) fn step(&mut self, input: &mut &[u8], out: &mut Vec<u8>) -> Result<FrameState, String> {
        // The library takes repeated calls without progress for an error.
        if input.is_empty() && !self.has_more {
            return Ok(FrameState::Open);
        }
        let start = out.len();
        out.resize(start + STEP_BYTES, 0);
        let mut from = InBuffer::around(input);
        let mut to = OutBuffer::around(&mut out[start..]);
        let awaited = self.context.decompress_stream(&mut to, &mut from);
        let written = to.pos();
        out.truncate(start + written);
        *input = &input[from.pos()..];
        self.has_more = written == STEP_BYTES;
        Ok(if awaited.map_err(reason)? == 0 { FrameState::Ended } else { FrameState::Open })
    }
}

fn reason(code: zstd_safe::ErrorCode) -> String {
    format!("Zstandard: {}", zstd_safe::get_error_name(code))
}
