"""Sustained load with compactions, and the trials after it: a member down, a flood and a restart."""
