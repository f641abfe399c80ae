"""The matrix of healthy clusters, which the tests and `make bench-stress` share. benches/README.md describes it."""
