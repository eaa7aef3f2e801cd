{{- if .Values.podMonitor.enabled }}
{{- if and .Values.networkPolicy.enabled (not .Values.networkPolicy.operators) }}
{{- fail "The network policy would block scraping: add Prometheus to networkPolicy.operators." }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{ toJson .Values.podMonitor.labels }}
spec:
  selector: {matchLabels: { {{- include "proffer.selector" (list $ "node") -}} }}
  podMetricsEndpoints:
    - port: operators
      scheme: https
      interval: 15s
      tlsConfig:
        serverName: {{ .Release.Name }}-admin.{{ .Release.Namespace }}.svc
        ca: {secret: {name: {{ include "proffer.tlsSecret" . }}, key: ca.crt}}
      authorization:
        credentials: {name: {{ required "Set podMonitor.keySecret to a Secret with a monitor's key." .Values.podMonitor.keySecret }}, key: key}
      relabelings:
        - {action: replace, targetLabel: job, replacement: proffer}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
