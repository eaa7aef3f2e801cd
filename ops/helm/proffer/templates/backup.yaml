{{- define "proffer.backupPod" -}}
{{ include "proffer.pod" . }}
{{ include "proffer.backupAffinity" . }}
restartPolicy: Never
volumes:
  - {{ include "proffer.caVolume" . }}
  - {name: backups, persistentVolumeClaim: {claimName: {{ .Release.Name }}-backups}}
{{- end }}
{{- define "proffer.bindSpec" -}}
template:
  metadata: {labels: { {{- include "proffer.selector" (list $ "backup") -}} }}
  spec:
    {{- include "proffer.backupPod" . | nindent 4 }}
    containers:
      - name: bind
        {{- include "proffer.container" . | nindent 8 }}
        args: [--version]
        resources: {{ toJson .Values.jobResources }}
        volumeMounts: [{name: backups, mountPath: /backups}]
{{- end }}
{{- $mounts := "[{name: tls, mountPath: /tls, readOnly: true}, {name: backups, mountPath: /backups}]" }}
{{- if .Values.backup.enabled }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "proffer.metadata" (list $ "-backups" "backup") | nindent 2 }}
  annotations:
    {{- include "proffer.keep" . | nindent 4 }}
spec:
  {{- include "proffer.claim" .Values.backup.storage | nindent 2 }}
---
# Most storage classes bind a claim only when a pod mounts it, and `helm --wait` waits for that. A hook would run after the wait.
{{ include "proffer.job" (list $ "bind" "backup" (include "proffer.bindSpec" .)) }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "proffer.metadata" (list $ "-backup" "backup") | nindent 2 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  suspend: {{ not (empty .Values.restore.file) }}
  concurrencyPolicy: Forbid
  # Each job's log names its file and counts its profiles.
  successfulJobsHistoryLimit: {{ int .Values.backup.keep }}
  jobTemplate:
    spec:
      # A job that hangs would block all later ones.
      activeDeadlineSeconds: 21600
      template:
        metadata: {labels: { {{- include "proffer.selector" (list $ "backup") -}} }}
        spec:
          {{- include "proffer.backupPod" . | nindent 10 }}
          containers:
            - name: backup
              args: [backup, create, /backups, --keep, "{{ int .Values.backup.keep }}"]
              volumeMounts: {{ $mounts }}
              {{- include "proffer.client" (list $ .Values.backup.keySecret) | nindent 14 }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "proffer.metadata" (list $ "-consent" "consent") | nindent 2 }}
spec:
  schedule: {{ quote .Values.backup.consentSchedule }}
  suspend: {{ not (empty .Values.restore.file) }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: 1800
      template:
        metadata: {labels: { {{- include "proffer.selector" (list $ "consent") -}} }}
        spec:
          {{- include "proffer.backupPod" . | nindent 10 }}
          # This step fails if the file is another cluster's. So a new, empty cluster cannot overwrite the opt-outs of a lost one.
          initContainers:
            - name: erasures
              args: [backup, erasures, /backups/erased.json]
              volumeMounts: {{ $mounts }}
              {{- include "proffer.client" (list $ .Values.backup.keySecret) | nindent 14 }}
          containers:
            {{- range $number, $tenant := keys .Values.backup.tenants | sortAlpha }}
            - name: opt-outs-{{ $number }}
              args: [export, opt-outs, "/backups/opt-outs-{{ $tenant }}.ndjson", --tenant, {{ quote $tenant }}]
              volumeMounts: {{ $mounts }}
              {{- include "proffer.client" (list $ (get $.Values.backup.tenants $tenant)) | nindent 14 }}
            {{- end }}
{{- end }}
