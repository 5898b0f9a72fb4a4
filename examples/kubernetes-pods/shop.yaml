# Three pods whose program runs under `registry appconfig exec`. README.md shows how to use them.
apiVersion: v1
kind: ConfigMap
metadata:
  name: shop-program
data:
  # It stands for your application: it reads a variable once, and knows nothing of the registry.
  shop.py: |
    import os
    from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

    currency = os.environ["CURRENCY"]
    print("starting with", currency, flush=True)
    price = {"EUR": 10, "USD": 12}[currency]

    class Shop(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(f"{price} {currency}\n".encode())

        def log_message(self, *arguments):
            pass

    ThreadingHTTPServer(("", 8080), Shop).serve_forever()
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  replicas: 3
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: shop
          # Any image that has your program and the command `registry`.
          image: images.example.com/registry:VERSION
          args:
            - registry
            - appconfig
            - exec
            - shop
            - -env=CURRENCY  # the variables that a release may set
            - -cache-dir=/tmp/appconfig
            # Each pod is an instance of the service `shop`. Its check judges the releases.
            - -register
            - -instance=$(POD_NAME)
            - -address=$(POD_IP)
            - -port=8080
            - -health=http://$(POD_IP):8080/
            - --
            - python3
            - /app/shop.py
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            # The client agent on the pod's own node.
            - {name: CONSUL_HTTP_ADDR, value: "https://registry-client.registry.svc:8501"}
            - {name: CONSUL_CACERT, value: /etc/registry/ca.crt}
            - name: CONSUL_HTTP_TOKEN
              valueFrom: {secretKeyRef: {name: shop-registry, key: token}}
          ports:
            - {name: http, containerPort: 8080}
          readinessProbe:
            httpGet: {path: /, port: http}
            periodSeconds: 2
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: program, mountPath: /app}
            - {name: authority, mountPath: /etc/registry}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: program, configMap: {name: shop-program}}
        - name: authority
          secret:
            secretName: shop-registry
            items: [{key: ca.crt, path: ca.crt}]
        - {name: tmp, emptyDir: {}}
