{{- if .Values.restore.file }}
{{- /* Helm refuses to create a claim that the StatefulSet has made, so no node of the old cluster can run beside the restored one. */}}
{{- range until (int .Values.replicas) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $.Release.Name }}-{{ . }}
  namespace: {{ quote $.Release.Namespace }}
  labels: { {{- include "proffer.selector" (list $ "node") -}} }
  annotations: {helm.sh/resource-policy: keep}
spec:
  {{- include "proffer.claim" $.Values.storage | nindent 2 }}
---
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "proffer.metadata" (list $ "-restore" "restore") | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata: {labels: { {{- include "proffer.selector" (list $ "restore") -}} }}
    spec:
      {{- include "proffer.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: restore
          {{- include "proffer.container" . | nindent 10 }}
          args:
            - backup
            - restore
            - "/backups/{{ base .Values.restore.file }}"
            - --data=/data/node
            - --erasures=/backups/erased.json
            {{- range keys .Values.backup.tenants | sortAlpha }}
            - "--opt-outs=/backups/opt-outs-{{ . }}.ndjson"
            {{- end }}
          resources: {{ toJson .Values.resources }}
          volumeMounts: [{name: data, mountPath: /data}, {name: backups, mountPath: /backups, readOnly: true}]
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: data-{{ .Release.Name }}-0}}
        - {name: backups, persistentVolumeClaim: {claimName: {{ .Release.Name }}-backups}}
{{- end }}
