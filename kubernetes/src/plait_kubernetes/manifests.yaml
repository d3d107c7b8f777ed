# The controller of Plait. `plait-kubernetes manifests` fills in the Deployment's image, command and folders.
apiVersion: v1
kind: ServiceAccount
metadata: {name: plait-kubernetes, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: plait-kubernetes}
rules:
  - {apiGroups: [""], resources: [namespaces, nodes, pods, services], verbs: [list, watch]}
  - {apiGroups: [networking.k8s.io], resources: [networkpolicies, servicecidrs], verbs: [list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
  - {apiGroups: [""], resources: [events], verbs: [create]}
  # For the condition by which a node inside a virtual machine learns a pod's subport.
  - {apiGroups: [""], resources: [pods/status], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: plait-kubernetes}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: plait-kubernetes}
subjects: [{kind: ServiceAccount, name: plait-kubernetes, namespace: kube-system}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: plait-kubernetes, namespace: kube-system}
spec:
  replicas: 2
  selector: {matchLabels: {app.kubernetes.io/name: plait-kubernetes}}
  template:
    metadata: {labels: {app.kubernetes.io/name: plait-kubernetes}}
    spec:
      serviceAccountName: plait-kubernetes
      priorityClassName: system-cluster-critical
      # No pod of the pods' network starts before a controller runs.
      hostNetwork: true
      tolerations:
        - {key: node-role.kubernetes.io/control-plane, effect: NoSchedule}
        - {key: node.kubernetes.io/not-ready, effect: NoSchedule}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{matchExpressions: [{key: plait/parent-mac, operator: DoesNotExist}]}]
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector: {matchLabels: {app.kubernetes.io/name: plait-kubernetes}}
      containers:
        - name: controller
          imagePullPolicy: IfNotPresent
          resources: {requests: {cpu: 50m, memory: 100Mi}}
          securityContext:
            # The host's key for the store belongs to root.
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
