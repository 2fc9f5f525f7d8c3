"""The parts of perf/manual: from the measuring programs to records, and from the records to the manual's pages."""
