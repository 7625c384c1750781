# CoreDNS of k3s and AKS imports this map. In other clusters, add the block to the Corefile in the map coredns.
apiVersion: v1
kind: ConfigMap
metadata:
  name: coredns-custom
  namespace: kube-system
data:
  lictor.server: |
    consul:53 {
        errors
        forward . 10.0.0.11:8600 10.0.0.12:8600 10.0.0.13:8600
    }
