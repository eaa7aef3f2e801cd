# For channels and authors.
apiVersion: v1
kind: Service
metadata:
  {{- include "proffer.metadata" (list $ "" "node") | nindent 2 }}
spec:
  selector: { {{- include "proffer.selector" (list $ "node") -}} }
  ports: [{name: https, port: 443, targetPort: https}]
---
# For operators, the console and the chart's jobs.
apiVersion: v1
kind: Service
metadata:
  {{- include "proffer.metadata" (list $ "-admin" "node") | nindent 2 }}
spec:
  selector: { {{- include "proffer.selector" (list $ "node") -}} }
  ports: [{name: operators, port: 7071, targetPort: operators}]
---
# Gives each node its name. Nodes need each other to become ready, so the names exist before that.
apiVersion: v1
kind: Service
metadata:
  {{- include "proffer.metadata" (list $ "-nodes" "node") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { {{- include "proffer.selector" (list $ "node") -}} }
  ports: [{name: peers, port: 7170, targetPort: peers}]
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "proffer.metadata" (list $ "" "node") | nindent 2 }}
spec:
  podSelector: {matchLabels: { {{- include "proffer.selector" (list $ "node") -}} }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7070}]
      {{- with .Values.networkPolicy.clients }}
      from: {{ toJson . }}
      {{- end }}
    - ports: [{port: 7071}]
      from:
        - podSelector: {matchLabels: {app.kubernetes.io/name: proffer, app.kubernetes.io/instance: {{ quote .Release.Name }}}}
        {{- range .Values.networkPolicy.operators }}
        - {{ toJson . }}
        {{- end }}
    - ports: [{port: 7170}]
      from: [{podSelector: {matchLabels: { {{- include "proffer.selector" (list $ "node") -}} }}}]
{{- end }}
