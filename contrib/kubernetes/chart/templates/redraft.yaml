{{- $name := .Release.Name }}
{{- /* `helm upgrade --reuse-values` from an older chart has no `zones`. */}}
{{- $zones := .Values.zones | default dict }}
{{- $zoneLabel := $zones.label | default "topology.kubernetes.io/zone" }}
{{- $members := list }}
{{- range until (int .Values.founders) }}
{{- $members = append $members (printf "%d=%s-%d.%s-nodes:6379" (add1 .) $name . $name) }}
{{- end }}
{{- $options := list "--initial-shards" .Values.shards "--replicas" .Values.replicas }}
{{- if .Values.recommended }}
{{- $options = concat $options (list "--recommended" "yes") }}
{{- end }}
{{- /* Arguments must be strings. YAML reads yes and no as booleans, and toString gives a large number an exponent. */}}
{{- $args := list }}
{{- range concat $options (.Values.options | default list) }}
{{- if kindIs "bool" . }}
{{- $args = append $args (ternary "yes" "no" .) }}
{{- else }}
{{- $args = append $args (ternary . (toJson .) (kindIs "string" .)) }}
{{- end }}
{{- end }}
{{- $checksum := list .Chart.Version (omit .Values "nodes" "forceRevision") | toJson | sha256sum | trunc 16 }}
{{- /* Keep the current size unless `nodes` has changed. Older charts did not record it, so ask who set the size. */}}
{{- $nodes := int .Values.nodes }}
{{- $size := $nodes }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $recorded := dig "annotations" "redraft/nodes" "" .metadata }}
{{- $keep := eq $recorded (toString $nodes) }}
{{- range .metadata.managedFields }}
{{- $keep = or $keep (and (not $recorded) (eq (get . "subresource") "scale")) }}
{{- end }}
{{- $size = ternary (int .spec.replicas) $nodes $keep }}
{{- /* An update stops the last pod even while an earlier one is down, which can cost a shard its majority. */}}
{{- $unready := sub .spec.replicas (dig "status" "readyReplicas" 0 .) }}
{{- $changes := ne $checksum (dig "annotations" "redraft/values" "" .metadata) }}
{{- if and $changes (gt $unready 0) (ne (int $.Values.forceRevision) $.Release.Revision) }}
{{- $last := printf "%s-%d" $name (sub .spec.replicas 1) }}
{{- range lookup "v1" "Pod" $.Release.Namespace $last | dig "status" "conditions" list }}
{{- if and (eq .type "Ready") (eq .status "True") }}
{{- fail (printf "not all pods are ready, so restarting %s could cost a shard its majority; wait, or add --set forceRevision=%d" $last $.Release.Revision) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
# Headless service: a stable DNS name for each node.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: &labels {app.kubernetes.io/name: redraft, app.kubernetes.io/instance: {{ $name }}}
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # nodes must reach each other to become ready
  selector: *labels
  ports:
    - {name: redis, port: 6379}
    - {name: http, port: 8080}
---
# Client service: routes to any ready node.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {app.kubernetes.io/name: redraft, app.kubernetes.io/instance: {{ $name }}}
spec:
  selector: {app.kubernetes.io/name: redraft, app.kubernetes.io/instance: {{ $name }}}
  ports:
    - {name: redis, port: 6379}
---
# Limits voluntary disruptions to one node at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: redraft, app.kubernetes.io/instance: {{ $name }}}
---
# Admits the pods of this namespace and, with a ServiceMonitor, Prometheus on the HTTP port.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: redraft, app.kubernetes.io/instance: {{ $name }}}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: {}
    {{- if .Values.serviceMonitor }}
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: {{ .Values.prometheusNamespace | default "monitoring" | quote }}}
      ports:
        - {port: http, protocol: TCP}
    {{- end }}
---
# Lets a stopping pod read the desired replica count, to detect a scale-down.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  {{- with .Values.serviceAccountAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}}
{{- if $zones.lookup }}
{{- $role := printf "redraft:%s:%s" .Release.Namespace $name }}
---
# Lets a starting pod read the zone of its machine.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $role }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $role }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  annotations: {redraft/nodes: "{{ $nodes }}", redraft/values: "{{ $checksum }}"}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ $size }}
  podManagementPolicy: Parallel  # the initial members must start together
  selector:
    matchLabels: {app.kubernetes.io/name: redraft, app.kubernetes.io/instance: {{ $name }}}
  template:
    metadata:
      labels: {app.kubernetes.io/name: redraft, app.kubernetes.io/instance: {{ $name }}}
    spec:
      serviceAccountName: {{ $name }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds | default 300 | int }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch  # otherwise each start changes every file
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: {{ $zoneLabel }}
          whenUnsatisfiable: {{ $zones.whenUnsatisfiable | default "ScheduleAnyway" }}
          labelSelector:
            matchLabels: {app.kubernetes.io/name: redraft, app.kubernetes.io/instance: {{ $name }}}
      affinity:  # a second spread constraint would be ignored on machines without a zone
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: redraft, app.kubernetes.io/instance: {{ $name }}}
      containers:
        - name: redraft
          image: {{ .Values.image }}
          command:
            - /bin/sh
            - -efc
            - |
              number=${HOSTNAME##*-}
              if [ "$number" -lt "$FOUNDERS" ]; then
                set -- --initial-cluster "$MEMBERS" "$@"
              else
                set -- --join "$CLUSTER:6379" "$@"
              fi
              if [ -z "$ZONE" ] && [ -n "$MACHINE" ]; then
                ZONE=$(redraft zone "$MACHINE" --label {{ quote $zoneLabel }}) || echo "starting without a zone" >&2
              fi
              if [ -n "${ACCEPTED_SECRET:-}" ]; then
                set -- --cluster-secret-accepted "$ACCEPTED_SECRET" "$@"
              fi
              exec redraft server --dir /data --bind ${BIND:-* -::*} --http-port 8080 --rejoin "$CLUSTER:6379" \
                --announce-address "$HOSTNAME.$CLUSTER-nodes:6379" --require-bootstrap yes --enable-debug-command no \
                --requirepass "$PASSWORD" --cluster-secret "$CLUSTER_SECRET" --zone "$ZONE" "$@"
            - redraft
          args: {{ toJson $args }}
          {{- with .Values.envFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          env:
            - {name: CLUSTER, value: {{ $name }}}
            - {name: FOUNDERS, value: "{{ .Values.founders }}"}
            - {name: MEMBERS, value: "{{ join "," $members }}"}
            - name: REDRAFT_REVISION  # lets the readiness probe tell an update from another restart
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['controller-revision-hash']"}}
            - name: ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['{{ $zoneLabel }}']"}}
            {{- if $zones.lookup }}
            - name: MACHINE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            {{- end }}
            - name: PASSWORD
              valueFrom: {secretKeyRef: {name: {{ quote .Values.secret }}, key: password}}
            - name: CLUSTER_SECRET
              valueFrom: {secretKeyRef: {name: {{ quote .Values.secret }}, key: cluster-secret}}
            - name: ACCEPTED_SECRET
              valueFrom: {secretKeyRef: {name: {{ quote .Values.secret }}, key: cluster-secret-accepted, optional: true}}
            {{- range .Values.env }}
            {{- if and (hasKey . "value") (not (kindIs "string" .value)) }}
            - {{ toJson (dict "name" .name "value" (ternary "" (toJson .value) (kindIs "invalid" .value))) }}
            {{- else }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: http, containerPort: 8080}
          lifecycle:
            preStop:  # on scale-down, remove the node from the cluster
              exec:
                command: [/bin/sh, -ec, 'REDISCLI_AUTH=$PASSWORD exec redraft leave --if-scaled-down "$CLUSTER"']
          startupProbe:  # loading a large dataset can take a long time
            httpGet: {path: /livez, port: http}
            periodSeconds: 5
            failureThreshold: 720
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:  # one lost shard must not empty the client service
            httpGet:
              path: /readyz?shards=any
              port: http
            periodSeconds: 5
            timeoutSeconds: 4
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
{{- if .Values.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  {{- with .Values.serviceMonitorLabels }}
  labels: {{ toJson . }}
  {{- end }}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: redraft, app.kubernetes.io/instance: {{ $name }}}
  endpoints:
    - port: http
      authorization:
        type: Bearer
        credentials: {name: {{ quote .Values.secret }}, key: password}
{{- end }}
