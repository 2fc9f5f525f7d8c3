//! Finding a mistake in an archive, and undoing it in a live server.
