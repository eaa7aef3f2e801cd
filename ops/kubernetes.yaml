# A cluster with TLS. One node founds it, and all others enter it:
#
#   proffer certs init proffer,proffer-0.proffer,proffer-1.proffer,proffer-2.proffer,proffer-api,localhost   # and by what other names clients call it
#   kubectl create secret generic proffer-certs --from-file=ca.pem=certs/ca.pem --from-file=cert.pem=certs/proffer.pem --from-file=key.pem=certs/proffer-key.pem
#   kubectl create secret generic proffer-admin --from-literal=admin.key="$(proffer keys draw)"
#   kubectl create configmap proffer-begin --from-literal=PROFFER_BOOTSTRAP=true
#   kubectl apply -f ops/kubernetes.yaml && kubectl rollout status statefulset proffer
#
#   kubectl create configmap proffer-begin --dry-run=client -o yaml \
#     --from-literal=PROFFER_JOIN=proffer-0.proffer:7170,proffer-1.proffer:7170,proffer-2.proffer:7170 | kubectl replace -f -
#   kubectl scale statefulset proffer --replicas 3
#
# The second step must not be left out: a node that lost its volume would found another cluster beside the first.
# After that step, a pod that lost its volume joins as a new node and replaces its predecessor by itself.
# It is ready once that is done. Other pods are ready before their replicas have caught up: run `proffer cluster wait` before you stop another one.
# To scale down, run `proffer cluster drain`, `wait` and `remove` for the last pod's node. Then lower the replicas, and delete the pod's claim.
#
# Channels and authors call https://proffer-api. Operators, Prometheus and probes have a port of their own, which that service does not show:
#   kubectl port-forward proffer-0 7071 & proffer cluster status --url https://localhost:7071 --ca certs/ca.pem --key-file <(kubectl get secret proffer-admin -o jsonpath='{.data.admin\.key}' | base64 -d)
apiVersion: v1
kind: Service
metadata: {name: proffer, labels: {app: proffer}}
spec:
  clusterIP: None
  # Nodes find each other before they are ready: to become ready they need each other.
  publishNotReadyAddresses: true
  selector: {app: proffer}
  ports:
    - {name: https, port: 7070}
    - {name: operators, port: 7071}
    - {name: peers, port: 7170}
---
# For channels: ready nodes only.
apiVersion: v1
kind: Service
metadata: {name: proffer-api, labels: {app: proffer}}
spec:
  selector: {app: proffer}
  ports: [{name: https, port: 443, targetPort: https}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: proffer}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: proffer}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: proffer, labels: {app: proffer}}
spec:
  # No number of replicas: `kubectl scale` says it, and applying this file again leaves it.
  serviceName: proffer
  # After all have stopped none is ready until most are there.
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: proffer}}
  template:
    metadata: {labels: {app: proffer}}
    spec:
      # Calls under way are finished, and what the node leads is handed over.
      terminationGracePeriodSeconds: 60
      securityContext: {runAsNonRoot: true, runAsUser: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
      automountServiceAccountToken: false
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector: {matchLabels: {app: proffer}}
      containers:
        - name: proffer
          image: proffer
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: PROFFER_ADVERTISE, value: $(POD_NAME).proffer}
            - {name: PROFFER_ADMIN, value: "0.0.0.0:7071"}
            - {name: PROFFER_ADMIN_KEY_FILE, value: /admin/admin.key}
            - {name: PROFFER_TLS_CERT, value: /certs/cert.pem}
            - {name: PROFFER_TLS_KEY, value: /certs/key.pem}
            - {name: PROFFER_PEER_CERT, value: /certs/cert.pem}
            - {name: PROFFER_PEER_KEY, value: /certs/key.pem}
            - {name: PROFFER_PEER_CA, value: /certs/ca.pem}
            # If web pages call through an ingress, name its network. Otherwise all visitors count as one address.
            # - {name: PROFFER_TRUSTED_PROXIES, value: 10.0.0.0/8}
            - {name: PROFFER_LOG_FORMAT, value: json}
          envFrom: [{configMapRef: {name: proffer-begin}}]
          ports:
            - {name: https, containerPort: 7070}
            - {name: operators, containerPort: 7071}
            - {name: peers, containerPort: 7170}
          livenessProbe: {httpGet: {path: /livez, port: operators, scheme: HTTPS}, periodSeconds: 10, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: operators, scheme: HTTPS}, periodSeconds: 2}
          # It goes on answering until nobody is sent to it any more (Kubernetes 1.30 or later).
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          # Everything lives in memory: what it may use is what it has.
          resources: {requests: {cpu: "2", memory: 8Gi}, limits: {memory: 8Gi}}
          securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: certs, mountPath: /certs, readOnly: true}
            - {name: admin, mountPath: /admin, readOnly: true}
      volumes:
        - {name: certs, secret: {secretName: proffer-certs, defaultMode: 0440}}
        - {name: admin, secret: {secretName: proffer-admin, defaultMode: 0440}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 20Gi}}
