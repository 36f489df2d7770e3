# Each pod answers GET /hostname with its name.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: everywhere}
spec:
  selector: {matchLabels: {app: named, set: everywhere}}
  template:
    metadata: {labels: {app: named, set: everywhere}}
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{name: c, image: "localhost/sleep:1", command: [httpd, -f, -p, "8088", -h, /etc]}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: moving}
spec:
  replicas: 2
  selector: {matchLabels: {app: named, set: moving}}
  template:
    metadata: {labels: {app: named, set: moving}}
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{name: c, image: "localhost/sleep:1", command: [httpd, -f, -p, "8088", -h, /etc]}]
---
apiVersion: v1
kind: Service
metadata: {name: named}
spec: {selector: {app: named}, clusterIP: 10.96.0.88, ports: [{port: 8088}]}
