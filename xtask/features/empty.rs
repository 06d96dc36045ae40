//! A package that gives each dependency one set of features, whatever part of the workspace is built.
//!
//! Cargo resolves features for the selected packages, so `-p account` alone would compile the dependencies a second
//! time. This package depends on everything, and is selected too. Its only target is this example, which no build
//! asks for, so selecting it compiles nothing.
