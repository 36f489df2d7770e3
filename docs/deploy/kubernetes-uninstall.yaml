# Removes overlayd from all nodes, after `kubectl delete -f kubernetes.yaml`: see docs/kubernetes.md.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: overlayd-uninstall, namespace: kube-system, labels: {app.kubernetes.io/version: 0.7.0}}
spec:
  selector:
    matchLabels: {app: overlayd-uninstall}
  template:
    metadata:
      labels: {app: overlayd-uninstall, app.kubernetes.io/version: 0.7.0}
    spec:
      hostNetwork: true
      hostPID: true
      automountServiceAccountToken: false
      nodeSelector: {kubernetes.io/os: linux}
      tolerations: [{operator: Exists}]
      containers:
        - name: uninstall
          image: localhost/overlayd:latest
          imagePullPolicy: IfNotPresent
          command: [overlayd-kube, uninstall]
          securityContext: {privileged: true}
          terminationMessagePolicy: FallbackToLogsOnError
          readinessProbe:
            httpGet: {host: 127.0.0.1, port: 9790}
            periodSeconds: 2
          volumeMounts:
            - {name: data, mountPath: /var/lib/overlayd}
            - {name: run, mountPath: /run/overlayd}
            - {name: netns, mountPath: /run/netns, mountPropagation: Bidirectional}
            - {name: cni-conf, mountPath: /etc/cni/net.d}
            - {name: cni-bin, mountPath: /opt/cni/bin}
      volumes:
        - {name: data, hostPath: {path: /var/lib/overlayd, type: DirectoryOrCreate}}
        - {name: run, hostPath: {path: /run/overlayd, type: DirectoryOrCreate}}
        - {name: netns, hostPath: {path: /run/netns, type: DirectoryOrCreate}}
        - {name: cni-conf, hostPath: {path: /etc/cni/net.d, type: DirectoryOrCreate}}
        - {name: cni-bin, hostPath: {path: /opt/cni/bin, type: DirectoryOrCreate}}
