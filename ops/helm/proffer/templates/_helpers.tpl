{{/* The labels that select one component's pods. Takes (list $ COMPONENT). */}}
{{- define "proffer.selector" -}}
app.kubernetes.io/name: proffer, app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}, app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The name and labels of an object. Takes (list $ NAME_SUFFIX COMPONENT). */}}
{{- define "proffer.metadata" -}}
{{- $ := first . -}}
name: {{ $.Release.Name }}{{ index . 1 }}
namespace: {{ $.Release.Namespace | quote }}
labels: { {{- include "proffer.selector" (list $ (last .)) }}, app.kubernetes.io/version: {{ $.Chart.AppVersion | quote -}} }
{{- end }}

{{/* The DNS domain of the nodes. */}}
{{- define "proffer.domain" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "proffer.tlsSecret" -}}
{{ .Values.tlsSecret | default (printf "%s-tls" .Release.Name) }}
{{- end }}

{{- define "proffer.adminKeySecret" -}}
{{ .Values.adminKeySecret | default (printf "%s-admin" .Release.Name) }}
{{- end }}

{{/* The spec of a volume claim. Takes the values `size` and `className`. */}}
{{- define "proffer.claim" -}}
accessModes: [ReadWriteOnce]
resources: {requests: {storage: {{ .size | quote }}}}
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* The annotations of a claim that stays when the chart no longer renders it. */}}
{{- define "proffer.keep" -}}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Prune=false,Delete=false
argocd.argoproj.io/compare-options: IgnoreExtraneous
kustomize.toolkit.fluxcd.io/prune: disabled
{{- end }}

{{/* The backup volume attaches to one machine at a time, so a pod joins those that use it. If none runs, any machine will do. */}}
{{- define "proffer.backupAffinity" -}}
affinity:
  podAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels: {app.kubernetes.io/name: proffer, app.kubernetes.io/instance: {{ quote .Release.Name }}}
          matchExpressions: [{key: app.kubernetes.io/component, operator: In, values: [backup, consent, restore]}]
{{- end }}

{{/* A job that runs once. A job's spec is immutable, so its hash is in the name. Takes (list $ NAME COMPONENT SPEC). */}}
{{- define "proffer.job" -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "proffer.metadata" (list (first .) (printf "-%s-%s" (index . 1) (last . | sha256sum | trunc 8)) (index . 2)) | nindent 2 }}
spec:
  {{- last . | nindent 2 }}
{{- end }}

{{/* The settings that all pods share. */}}
{{- define "proffer.pod" -}}
automountServiceAccountToken: false
# The variables of a service named `proffer` would share the prefix of the node's options.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{/* The settings that all containers share. */}}
{{- define "proffer.container" -}}
image: "{{ required "Set image.repository to the image that ops/Dockerfile builds." .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
{{- end }}

{{/* A container that calls the cluster. Takes (list $ KEY_SECRET). */}}
{{- define "proffer.client" -}}
{{- $ := first . -}}
{{ include "proffer.container" $ }}
resources: {{ toJson $.Values.jobResources }}
env:
  - {name: PROFFER_URL, value: "https://{{ $.Release.Name }}-admin.{{ $.Release.Namespace }}.svc:7071"}
  - {name: PROFFER_CA, value: /tls/ca.crt}
  - {name: PROFFER_LOG_FORMAT, value: json}
  - name: PROFFER_KEY
    valueFrom: {secretKeyRef: {name: {{ last . | default (include "proffer.adminKeySecret" $) }}, key: key}}
{{- end }}

{{/* The volume with the authority's certificate. It leaves out the nodes' private key. */}}
{{- define "proffer.caVolume" -}}
{name: tls, secret: {secretName: {{ include "proffer.tlsSecret" . }}, items: [{key: ca.crt, path: ca.crt}]}}
{{- end }}
