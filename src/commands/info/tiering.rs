//! The section about the values in `tiering-dir`.

use super::figures::Figures;
use super::lines;
use crate::core::counters::percentile;
use kvshard::tier::Room;

pub(crate) fn write(f: &Figures, text: &mut String) {
    text.push_str("# Tiering\r\n");
    lines!(text, "tiering_enabled" => u8::from(f.node.tiering.is_some()),);
    let Some(tiering) = &f.node.tiering else { return };
    let size = tiering.tier.size();
    let stats = f.stats.tier;
    let transfers = tiering.file.figures();
    let status = match tiering.tier.room() {
        _ if tiering.tier.is_failing() => "failing",
        Room::None => "full",
        Room::Enough | Room::Later => "ok",
    };
    let micros = |percent| if transfers.reads == 0 { 0 } else { percentile(&transfers.read_histogram, percent) / 1000 };
    lines!(text,
        "tiering_status" => status,
        "tiering_direct_io" => u8::from(tiering.file.is_direct()),
        "tiering_values" => size.values,
        "tiering_live_bytes" => size.live_bytes,
        "tiering_file_bytes" => size.file_bytes,
        "tiering_max_bytes" => f.config.tiering_max_bytes,
        "tiering_buffered_bytes" => size.buffered_bytes,
        "tiering_hits" => stats.commands_in_memory,
        "tiering_misses" => stats.commands_from_tier,
        "tiering_spills" => stats.spills,
        "tiering_promotions" => stats.promotions,
        "tiering_reads" => transfers.reads,
        "tiering_blocking_reads" => transfers.blocking_reads,
        "tiering_read_usec" => transfers.read_nanos / 1000,
        "tiering_read_p50_usec" => micros(50.0),
        "tiering_read_p99_usec" => micros(99.0),
        "tiering_read_bytes" => transfers.read_bytes,
        "tiering_written_bytes" => transfers.written_bytes,
        "tiering_read_errors" => transfers.read_errors,
        "tiering_write_errors" => transfers.write_errors,
    );
}
