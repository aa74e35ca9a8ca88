"""`make year`: an application on three members does a year's worth of work as fast as it can, without an operator.

The jobs form chains. Each job writes its number to the key of its chain, and adds the next job in the same transaction.
A lost job therefore stops its chain, and a job that is completed twice makes the key's version too high. The schedule
and the lock are checked in the same way, so the checks need no growing record.
"""
