"""raftkv where people ship it: the image under podman, and the client and the commands on Windows' Python under Wine."""
