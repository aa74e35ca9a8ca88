"""Tests that no caller gets past authentication: at a member in any state, and with a request in any encoding."""
