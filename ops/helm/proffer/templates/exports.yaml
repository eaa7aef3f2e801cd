{{- range $name, $export := .Values.exports }}
{{- $component := printf "export-%s" $name }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "proffer.metadata" (list $ (printf "-%s" $component) $component) | nindent 2 }}
spec:
  replicas: 1
  # Of two jobs that write to one target, one stops.
  strategy: {type: Recreate}
  selector: {matchLabels: { {{- include "proffer.selector" (list $ $component) -}} }}
  template:
    metadata: {labels: { {{- include "proffer.selector" (list $ $component) -}} }}
    spec:
      {{- include "proffer.pod" $ | nindent 6 }}
      # The job may be killed at any time: the next one continues without a loss.
      terminationGracePeriodSeconds: 1
      {{- with .serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      volumes:
        - {{ include "proffer.caVolume" $ }}
      containers:
        - name: export
          args: [export, log, --follow, --to, {{ quote .to }}, --format, {{ .format | default "parquet" }}]
          volumeMounts: [{name: tls, mountPath: /tls, readOnly: true}]
          {{- with .envSecret }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          {{- include "proffer.client" (list $ .keySecret) | nindent 10 }}
{{- end }}
