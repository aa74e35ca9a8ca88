"""One active instance of an unchanged program: `raftkv lock --service` under faults."""
