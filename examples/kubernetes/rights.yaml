apiVersion: v1
kind: Namespace
metadata:
  name: lictor
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: lictor
  namespace: lictor
---
# Kubernetes adds a token that does not expire, for servers outside the cluster.
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata:
  name: lictor
  namespace: lictor
  annotations:
    kubernetes.io/service-account.name: lictor
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: lictor
rules:
  # Only services of the type NodePort need the nodes.
  - apiGroups: [""]
    resources: [services, nodes]
    verbs: [list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
  # Only the auth method needs this.
  - apiGroups: [authentication.k8s.io]
    resources: [tokenreviews]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: lictor
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: lictor
subjects:
  - kind: ServiceAccount
    name: lictor
    namespace: lictor
