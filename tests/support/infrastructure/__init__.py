"""What surrounds a cluster: networks, Kubernetes, S3, certificates, browsers and installations."""
