{{- $nodes := list }}
{{- range until (int .Values.replicas) }}
{{- $nodes = append $nodes (printf "%s-%d.%s:7170" $.Release.Name . (include "proffer.domain" $)) }}
{{- end }}
{{- $reserved := list "admin" "admin-key-file" "advertise" "advertise-peer" "bootstrap" "config" "data" "dev" "ephemeral" "join" "listen" "nodes" }}
{{- $reserved = concat $reserved (list "peer" "peer-ca" "peer-cert" "peer-key" "tls-cert" "tls-key" "zone") }}
# The list is not in the pod template, so scaling restarts no pod. Only an empty node reads it (docs/adr/0072).
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "proffer.metadata" (list $ "-nodes" "node") | nindent 2 }}
data:
  PROFFER_NODES: {{ join "," $nodes | quote }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "proffer.metadata" (list $ "" "node") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector: {matchLabels: { {{- include "proffer.selector" (list $ "node") -}} }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "proffer.metadata" (list $ "" "node") | nindent 2 }}
  {{- if .Values.restore.file }}
  annotations: {proffer/restoring: "true"}
  {{- end }}
spec:
  replicas: {{ if .Values.restore.file }}0{{ else }}{{ int .Values.replicas }}{{ end }}
  serviceName: {{ .Release.Name }}-nodes
  # No node becomes ready without the others.
  podManagementPolicy: Parallel
  # A node is ready before its replicas have caught up. A rollout gives it this time before it stops the next node.
  minReadySeconds: 30
  selector: {matchLabels: { {{- include "proffer.selector" (list $ "node") -}} }}
  template:
    metadata:
      labels: { {{- include "proffer.selector" (list $ "node") -}} }
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "proffer.pod" . | nindent 6 }}
      # The node hands over its leaderships and finishes its open calls.
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          # Otherwise a machine that takes no pod, such as the control plane's, limits all others to one pod.
          nodeTaintsPolicy: Honor
          labelSelector: {matchLabels: { {{- include "proffer.selector" (list $ "node") -}} }}
        # DoNotSchedule would rule out all machines without a zone.
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector: {matchLabels: { {{- include "proffer.selector" (list $ "node") -}} }}
      containers:
        - name: proffer
          {{- include "proffer.container" . | nindent 10 }}
          args: [serve]
          envFrom: [{configMapRef: {name: {{ .Release.Name }}-nodes}}]
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: PROFFER_ADVERTISE, value: "$(POD_NAME).{{ include "proffer.domain" . }}"}
            - {name: PROFFER_ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
            - {name: PROFFER_LISTEN, value: "{{ .Values.listenHost }}:7070"}
            - {name: PROFFER_ADMIN, value: "{{ .Values.listenHost }}:7071"}
            # The node creates this directory, and so decides who may read it.
            - {name: PROFFER_DATA, value: /data/node}
            - {name: PROFFER_ADMIN_KEY_FILE, value: /admin/key}
            - {name: PROFFER_TLS_CERT, value: /tls/tls.crt}
            - {name: PROFFER_TLS_KEY, value: /tls/tls.key}
            - {name: PROFFER_PEER_CERT, value: /tls/tls.crt}
            - {name: PROFFER_PEER_KEY, value: /tls/tls.key}
            - {name: PROFFER_PEER_CA, value: /tls/ca.crt}
            {{- range $name, $value := merge (deepCopy .Values.options) (dict "log-format" "json") }}
            {{- if has $name $reserved }}
            {{- fail (printf "options.%s is not allowed: the chart decides this option." $name) }}
            {{- end }}
            {{- /* null, "" and [] leave an option out. false and 0 are values. */}}
            {{- if join "," $value }}
            - name: PROFFER_{{ $name | upper | replace "-" "_" }}
              value: {{ if kindIs "float64" $value }}{{ toJson $value | quote }}{{ else }}{{ join "," $value | quote }}{{ end }}
            {{- end }}
            {{- end }}
          ports:
            - {name: https, containerPort: 7070}
            - {name: operators, containerPort: 7071}
            - {name: peers, containerPort: 7170}
          livenessProbe: {httpGet: {path: /livez, port: operators, scheme: HTTPS}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: operators, scheme: HTTPS}, periodSeconds: 2}
          # The node keeps answering until the services have stopped sending calls to it.
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tls, mountPath: /tls, readOnly: true}
            - {name: admin, mountPath: /admin, readOnly: true}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        # Mode 288 is 0440 in octal.
        - {name: tls, secret: {secretName: {{ include "proffer.tlsSecret" . }}, defaultMode: 288}}
        - {name: admin, secret: {secretName: {{ include "proffer.adminKeySecret" . }}, defaultMode: 288}}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        {{- include "proffer.claim" .Values.storage | nindent 8 }}
