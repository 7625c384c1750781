lictor {
  kubernetes {
    name       = "prod"
    kubeconfig = "/etc/lictor.d/prod.kubeconfig"

    # All services of this namespace are copied. Others need an annotation.
    namespaces = ["shop"]

    # Pods and hosts may both have instances of api.
    shared_names = ["api"]
  }
}
