apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ quote .Release.Name }}
  labels: {{ include "quorate.labels" . }}
automountServiceAccountToken: false
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote .Release.Name }}
  labels: {{ include "quorate.labels" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "quorate.labels" . }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote .Release.Name }}
  labels: {{ include "quorate.labels" . }}
spec:
  replicas: {{ .Values.nodes }}
  ordinals: { start: 1 }
  # A node is ready only with a majority, so none may wait for another to be ready.
  podManagementPolicy: Parallel
  serviceName: {{ quote .Release.Name }}
  selector:
    matchLabels: {{ include "quorate.labels" . }}
  template:
    metadata:
      labels: {{ include "quorate.labels" . }}
    spec:
      serviceAccountName: {{ quote .Release.Name }}
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- if .Values.spreadBy }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: {{ quote .Values.spreadBy }}
              labelSelector:
                matchLabels: {{ include "quorate.labels" . }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: node
          image: {{ required "set `image` to the image that you built" .Values.image | quote }}
          imagePullPolicy: IfNotPresent
          args: [run]
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: QUORATE_NODE_ADDRESS
              value: "$(POD).{{ required "set `domain` to the DNS domain of the nodes' names" .Values.domain }}"
            # Some drivers let every user write to the root of a volume.
            - { name: QUORATE_NODE_DIR, value: /var/lib/quorate/node }
            - { name: QUORATE_NODE_TOKEN_FILE, value: "/run/tokens/$(POD)" }
            {{- if .Values.passphraseSecret }}
            - { name: QUORATE_NODE_PASSPHRASE_FILE, value: /run/passphrase/passphrase }
            {{- end }}
            - { name: QUORATE__LISTEN__HEALTH, value: "0.0.0.0:7103" }
            {{- range $name, $value := .Values.env }}
            - name: {{ quote $name }}
              value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}
            {{- end }}
          ports:
            - { name: health, containerPort: 7103 }
          # A node listens only after it has got its token and has opened its data. Neither has a deadline.
          startupProbe:
            httpGet: { port: health, path: /livez }
            periodSeconds: 2
            failureThreshold: 1000000
          livenessProbe:
            httpGet: { port: health, path: /livez }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { port: health, path: "/readyz?scope=node" }
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            - { name: tokens, mountPath: /run/tokens, readOnly: true }
            - { name: credential, mountPath: /run/quorate, readOnly: true }
            {{- if .Values.passphraseSecret }}
            - { name: passphrase, mountPath: /run/passphrase, readOnly: true }
            {{- end }}
            {{- range .Values.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: tokens
          configMap: { name: "{{ .Release.Name }}-tokens", optional: true }
        - name: credential
          projected:
            sources:
              - serviceAccountToken: { path: credential, audience: {{ quote .Values.credentialAudience }}, expirationSeconds: 600 }
        {{- if .Values.passphraseSecret }}
        - name: passphrase
          secret: { secretName: {{ quote .Values.passphraseSecret }}, optional: true }
        {{- end }}
        {{- range .Values.volumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ quote .Values.storage.size }} }
