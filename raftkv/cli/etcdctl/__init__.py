"""The commands that etcdctl has, with its syntax and output. `requests.py` converts arguments to request messages."""
