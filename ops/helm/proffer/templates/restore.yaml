{{- /* `restore.verify` runs the same command as `restore.file`, into a scratch volume. */}}
{{- define "proffer.restoreSpec" -}}
{{- $restore := .Values.restore -}}
backoffLimit: 0
template:
  metadata: {labels: { {{- include "proffer.selector" (list $ "restore") -}} }}
  spec:
    {{- include "proffer.pod" . | nindent 4 }}
    {{- include "proffer.backupAffinity" . | nindent 4 }}
    restartPolicy: Never
    containers:
      - name: restore
        {{- include "proffer.container" . | nindent 8 }}
        args:
          - backup
          - restore
          - "/backups/{{ base ($restore.file | default $restore.verify) }}"
          - --data=/data/node
          {{- if not (has "erased.json" $restore.without) }}
          - --erasures=/backups/erased.json
          {{- end }}
          {{- range keys .Values.backup.tenants | sortAlpha }}
          {{- if not (has (printf "opt-outs-%s.ndjson" .) $restore.without) }}
          - "--opt-outs=/backups/opt-outs-{{ . }}.ndjson"
          {{- end }}
          {{- end }}
        resources: {{ toJson (ternary .Values.jobResources .Values.resources (empty $restore.file)) }}
        volumeMounts: [{name: data, mountPath: /data}, {name: backups, mountPath: /backups, readOnly: {{ empty $restore.file }}}]
    volumes:
      {{- if $restore.file }}
      - {name: data, persistentVolumeClaim: {claimName: data-{{ .Release.Name }}-0}}
      {{- else }}
      - {name: data, emptyDir: {}}
      {{- end }}
      - {name: backups, persistentVolumeClaim: {claimName: {{ .Release.Name }}-backups}}
{{- end }}

{{- if and .Values.restore.file .Values.restore.verify }}
{{- fail "Set only one of restore.file and restore.verify." }}
{{- else if .Values.restore.file }}
{{- /* No node of the old cluster may run beside the restored one. Only the claim of a restore that is under way may exist, so that it can be retried. */}}
{{- $claims := lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" }}
{{- if not (or $claims .Values.restore.nodesDeleted) }}
{{- fail "restore.file stops all nodes, and this rendering cannot see the cluster. Delete the StatefulSet and its claims, then set restore.nodesDeleted too." }}
{{- end }}
{{- $nodes := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- if dig "spec" "replicas" 0 $nodes }}
{{- fail (printf "restore.file would stop the running nodes. To replace their data, first delete the StatefulSet %s and its claims." .Release.Name) }}
{{- end }}
{{- $own := ternary (printf "data-%s-0" .Release.Name) "" (dig "metadata" "annotations" "proffer/restoring" "" $nodes | eq "true") }}
{{- range $claims.items }}
{{- if and (regexMatch (printf "^data-%s-[0-9]+$" $.Release.Name) .metadata.name) (ne .metadata.name $own) }}
{{- fail (printf "restore.file needs empty volumes, but the claim %s exists." .metadata.name) }}
{{- end }}
{{- end }}
# The StatefulSet creates the other claims later, together with the pods that bind them.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ .Release.Name }}-0
  namespace: {{ quote .Release.Namespace }}
  labels: { {{- include "proffer.selector" (list $ "node") -}} }
  annotations:
    {{- include "proffer.keep" . | nindent 4 }}
spec:
  {{- include "proffer.claim" .Values.storage | nindent 2 }}
---
{{ include "proffer.job" (list $ "restore" "restore" (include "proffer.restoreSpec" .)) }}
{{- else if .Values.restore.verify }}
{{ include "proffer.job" (list $ "verify" "restore" (include "proffer.restoreSpec" .)) }}
{{- else if .Values.restore.without }}
{{- fail "Clear restore.without too (restore.without=null), or the next restore would leave out these files." }}
{{- else if .Values.restore.nodesDeleted }}
{{- fail "Clear restore.nodesDeleted too, or the next restore.file would stop the running nodes." }}
{{- end }}
