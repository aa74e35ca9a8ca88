"""The gRPC services that clients call, with one module for each service of etcd and of raftkv."""
