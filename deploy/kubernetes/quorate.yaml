# A Raft cluster that forms and heals itself. It needs the Secret `quorate`, with the files of
# `quorate init-cluster --founders`: see docs/deploy.md.
apiVersion: v1
kind: Service
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
spec:
  clusterIP: None
  # A node becomes ready only after it has reached its peers by these names.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quorate
  ports:
    - name: quic
      port: 7410
      protocol: UDP
    - name: tcp
      port: 7410
      protocol: TCP
    - name: https
      port: 7480
      protocol: TCP
---
# For HTTP clients: only the nodes that are ready. The name must not begin with `quorate`, or the
# command would read the variables that Kubernetes derives from it, in other pods, as settings.
apiVersion: v1
kind: Service
metadata:
  name: http-quorate
  labels:
    app.kubernetes.io/name: quorate
spec:
  selector:
    app.kubernetes.io/name: quorate
  ports:
    - name: https
      port: 7480
      protocol: TCP
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
spec:
  serviceName: quorate
  replicas: 3
  ordinals:
    start: 1
  # The founders wait for each other, so the first is not ready before the last has started.
  podManagementPolicy: Parallel
  # With `Parallel`, a rolling update would stop a pod although a lower one is down, and it ignores
  # the disruption budget. The script `restart` evicts the pods instead.
  updateStrategy:
    type: OnDelete
    # This clears the default that Kubernetes has added to an earlier manifest.
    rollingUpdate: null
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
    spec:
      automountServiceAccountToken: false
      # Variables such as QUORATE_HTTP_PORT, named after a Service, would be read as settings.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: quorate
      # A node with replicated types waits up to a minute for its closing checkpoint.
      terminationGracePeriodSeconds: 90
      containers:
        - name: quorate
          image: quorate:local
          args:
            - serve
            - --config=/etc/quorate/node.toml
            - --data-dir=/var/lib/quorate/data
            # The name outlives the pod's volume and its IP address.
            - --advertise=$(POD).quorate.$(NAMESPACE).svc:7410
          env:
            - name: POD
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
            - name: QUORATE_HTTP_LISTEN
              value: "[::]:7480"
          # The credentials of S3, and other variables.
          envFrom:
            - secretRef: { name: quorate-env, optional: true }
          ports:
            - name: quic
              containerPort: 7410
              protocol: UDP
            - name: tcp
              containerPort: 7410
              protocol: TCP
            - name: https
              containerPort: 7480
              protocol: TCP
          # Restoring a large checkpoint may take up to an hour.
          startupProbe:
            httpGet: { path: /healthz, port: https, scheme: HTTPS }
            periodSeconds: 2
            failureThreshold: 1800
          livenessProbe:
            httpGet: { path: /healthz, port: https, scheme: HTTPS }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: https, scheme: HTTPS }
            periodSeconds: 5
            timeoutSeconds: 5
          # Suffices for a state of 19 MiB. docs/hardware.md has the rule for more.
          resources:
            requests:
              cpu: 500m
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: config
              mountPath: /etc/quorate
              readOnly: true
            - name: data
              mountPath: /var/lib/quorate
      volumes:
        - name: config
          secret:
            secretName: quorate
            # 0440: the node refuses a key that all users can read.
            defaultMode: 288
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            # Holds a state of 1.2 GiB: 200 MiB plus eight times the state. `quorate kv limit` keeps
            # the state below that.
            storage: 10Gi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
