# One member's node. See docs/operate/node.md, "On Kubernetes".
# Change the image, the lines marked in node.toml, and the size of the volume.
apiVersion: v1
kind: ConfigMap
metadata:
  name: ledgerd
data:
  node.toml: |
    # Change these four.
    peers = ["wss://ledger.beta.example:9090", "wss://ledger.gamma.example:9090", "wss://ledger.delta.example:9090"]
    endpoint = "wss://ledger.alpha.example:9090"
    site_country = "GB"
    allowed_hosts = ["ledgerd", "ledgerd.default.svc", "ledgerd.default.svc.cluster.local"]
    # On this day (UTC), the node may fill an empty volume. Set it to the day of the first start.
    create_data_on = "2027-01-01"

    listen = "0.0.0.0:9090"
    api = "0.0.0.0:8080"
    data = "/var/lib/ledgerd/data"
    genesis = "/etc/ledgerd/genesis.json"
    key = "/etc/ledgerd/node.pem"
    submit_key = "/etc/ledgerd/submit.pem"
    member_secret = "/etc/ledgerd/secret"
    tokens = "/etc/ledgerd/tokens.json"
    tls_certificate = "/etc/ledgerd/tls.pem"
    tls_key = "/etc/ledgerd/tls.key"
    # For the names in allowed_hosts.
    api_tls_certificate = "/etc/ledgerd/api.pem"
    api_tls_key = "/etc/ledgerd/api.key"
---
# The API, for proxies and commands inside the cluster.
apiVersion: v1
kind: Service
metadata:
  name: ledgerd
spec:
  selector:
    app.kubernetes.io/name: ledgerd
  ports:
    - name: api
      port: 8080
      targetPort: api
---
# For the other members. The load balancer must pass TCP through, and not terminate TLS.
apiVersion: v1
kind: Service
metadata:
  name: ledgerd-peers
spec:
  type: LoadBalancer
  # A node that cannot store CDRs yet still needs its peers.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: ledgerd
  ports:
    - name: peers
      port: 9090
      targetPort: peers
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ledgerd
spec:
  # Never more: two nodes with one key can get the member ejected.
  replicas: 1
  serviceName: ledgerd
  selector:
    matchLabels:
      app.kubernetes.io/name: ledgerd
  template:
    metadata:
      labels:
        app.kubernetes.io/name: ledgerd
    spec:
      automountServiceAccountToken: false
      # Otherwise Kubernetes adds variables that begin with LEDGERD_, like the node's options.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        # Any IDs work. On OpenShift, delete these three lines.
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: node
          image: registry.example/ledgerd:VERSION
          command: [ledgerd, --config, /etc/ledgerd/node.toml]
          env:
            # The image sets this for a carrier's service. Commands would look for a carrier there.
            - {name: LEDGERD_HOME, value: ""}
          ports:
            - name: api
              containerPort: 8080
            - name: peers
              containerPort: 9090
          # The API opens only after the store, and an upgrade may first convert the vault.
          startupProbe:
            httpGet: {path: /livez, port: api, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 720
          # The API also closes briefly between the steps of a rebuild.
          livenessProbe:
            httpGet: {path: /livez, port: api, scheme: HTTPS}
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 15
          readinessProbe:
            httpGet: {path: /readyz, port: api, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
          # No limit on CPU, because a throttled producer misses its slots.
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /var/lib/ledgerd}
            - {name: config, mountPath: /etc/ledgerd, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: config
          projected:
            defaultMode: 0440
            sources:
              - configMap: {name: ledgerd}
              - secret: {name: ledgerd}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOncePod]
        resources:
          requests:
            storage: 100Gi
