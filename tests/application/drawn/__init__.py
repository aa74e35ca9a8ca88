"""Random requests of random users, whose whole responses are compared with a model.

    requests ──► calls ──► cluster ──► responses, errors, events ──┐
    users ───────┘            └──────► history ──► model ──────────┴──► verdict

The requests run concurrently on a few keys, which no other feature writes. The model keeps no state: it executes one
request on the history at one revision. A result is right if the model gives it at some revision during the call, and if
the next revision has exactly the model's changes. In turn, each change of these keys needs a request that explains it.

Not drawn: requests beyond the limits of size and work, and two nested txns in one branch.
"""
