"""The clusters, clients and cases of the scenarios in which nodes are overloaded or slow."""
