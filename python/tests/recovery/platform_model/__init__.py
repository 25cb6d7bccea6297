"""A seeded test of two real clusters against an in-memory model. See "Platform model" in docs/internals/testing.md."""
