"""Tests of TLS, tokens, restarts and a node without a majority."""
