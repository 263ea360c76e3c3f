//! Plays a script.
