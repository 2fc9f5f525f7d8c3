//! Distances and nearest-neighbour indexes.
