"""`raftkv doctor`, `why` and `top`: ask all members, and print what `raftkv.diagnosis` concludes."""
