//! Search indexes and the FT.* commands. Time is an argument, and the node moves the work between the cores.
