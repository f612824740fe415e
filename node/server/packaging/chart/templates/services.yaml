# For Prometheus. The health plane is plain HTTP, so it stays within the cluster.
apiVersion: v1
kind: Service
metadata:
  name: {{ quote .Release.Name }}
  labels: {{ include "quorate.labels" . }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "quorate.labels" . }}
  ports:
    - { name: health, port: 7103 }
{{- range $index := until (int .Values.nodes) }}
{{- $pod := printf "%s-%d" $.Release.Name (add1 $index) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}
  labels: {{ include "quorate.labels" $ }}
  annotations: {{ toJson $.Values.service.annotations }}
spec:
  type: {{ $.Values.service.type }}
  {{- if eq $.Values.service.type "LoadBalancer" }}
  # A node limits its callers by their addresses, so it has to see them.
  externalTrafficPolicy: Local
  {{- end }}
  # A node becomes ready only after operators and other nodes have reached it.
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: {{ $pod }} }
  ports:
    - { name: peer, port: 7101 }
    - { name: operator, port: 7102 }
    - { name: client-or-registry, port: 7104 }
    - { name: audit, port: 7105 }
{{- end }}
