# Valid objects from which the generator starts. Each entry is a group of objects that refer to each other, and
# every served kind must appear in one. Namespaced objects go to the namespace `lab`.
#
# The generator repeats the first item of a list, and always tries the lists and maps with a placeholder. In copy n:
#   <n>         is n
#   <previous>  is n - 1, for the first few items
#   <port>      is a port number of its own
#   <address>   is an IPv4 address of its own

- - {apiVersion: v1, kind: ConfigMap, metadata: {name: web}, data: {k<n>: "$(V<previous>)"}}
  - {apiVersion: v1, kind: Secret, metadata: {name: web}, data: {k<n>: d2Vi}}
  - {apiVersion: v1, kind: Service, metadata: {name: links}, spec: {ports: [{name: p<n>, port: <port>}]}}
  - apiVersion: v1
    kind: Pod
    metadata: {name: web, labels: {app: web}, annotations: {a<n>: "$(V<previous>)"}}
    spec:
      automountServiceAccountToken: false
      containers:
        - name: c<n>
          image: web:1
          env:
            - {name: V<n>, value: "$(V<previous>)$(V<previous>)"}
          envFrom:
            - {prefix: P<n>_, configMapRef: {name: web}}
          args: ["$(V0)$(P0_k<n>)"]
          readinessProbe: {exec: {command: ["$(V<n>)"]}}
          lifecycle: {postStart: {exec: {command: ["$(V<n>)"]}}}
          volumeMounts:
            - {name: v0, mountPath: /m<n>, subPathExpr: "$(V0)"}
            - {name: files, mountPath: /files}
      volumes:
        - name: files
          projected:
            sources:
              - secret: {name: web, items: [{key: k0, path: s<n>}]}
        - {name: v0, emptyDir: {}}

- - {apiVersion: v1, kind: ConfigMap, metadata: {name: web}, data: {k<n>: web}}
  - {apiVersion: v1, kind: Secret, metadata: {name: web}, data: {k<n>: d2Vi}}
  - apiVersion: v1
    kind: Pod
    metadata: {name: files, labels: {app: web}, annotations: {a<n>: web}}
    spec:
      automountServiceAccountToken: false
      containers:
        - name: web
          image: web:1
          env:
            - {name: K<n>, valueFrom: {secretKeyRef: {name: web, key: k0}}}
          volumeMounts: [{name: maps, mountPath: /maps}, {name: fields, mountPath: /fields}]
      volumes:
        - {name: fields, downwardAPI: {items: [{path: f<n>, fieldRef: {fieldPath: metadata.annotations}}]}}
        - {name: maps, projected: {sources: [{configMap: {name: web}}]}}

- - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web}
    spec:
      replicas: 2
      selector: &selector {matchLabels: {app: set}}
      template:
        metadata: {labels: {app: set}}
        spec:
          automountServiceAccountToken: false
          containers: [{name: web, image: web:1}]
          tolerations: [{key: t<n>, operator: Exists}]
          topologySpreadConstraints:
            - {maxSkew: 1, topologyKey: z<n>, whenUnsatisfiable: ScheduleAnyway, labelSelector: {}}
          affinity:
            podAntiAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - {topologyKey: z<n>, labelSelector: {}, namespaceSelector: {}}
  - apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    metadata: {name: web}
    spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}, minReplicas: 1, maxReplicas: 5}
  - {apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: web}, spec: {minAvailable: 1, selector: {}}}

- - apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: web}
    spec:
      selector: *selector
      template:
        metadata: {labels: {app: set}}
        spec:
          automountServiceAccountToken: false
          containers: [{name: web, image: web:1, env: [{name: V<n>, value: "$(V<previous>)$(V<previous>)"}]}]

- - apiVersion: apps/v1
    kind: ReplicaSet
    metadata: {name: web}
    spec:
      replicas: 2
      selector: *selector
      template: &template
        metadata: {labels: {app: set}}
        spec: {automountServiceAccountToken: false, containers: [{name: web, image: web:1}]}
  - {apiVersion: v1, kind: PodTemplate, metadata: {name: web}, template: *template}
  - {apiVersion: apps/v1, kind: ControllerRevision, metadata: {name: web, labels: {app: set}}, revision: 1, data: {a: b}}

- - apiVersion: v1
    kind: ReplicationController
    metadata: {name: web}
    spec: {replicas: 2, selector: {app: set}, template: *template}

- - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: set}
    spec:
      replicas: 2
      ordinals: {start: 0}
      podManagementPolicy: Parallel
      serviceName: web
      selector: *selector
      template: *template
      volumeClaimTemplates:
        - {metadata: {name: d<n>}, spec: &claim {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}

- - apiVersion: batch/v1
    kind: Job
    metadata: {name: job}
    spec: &job
      completionMode: Indexed
      completions: 2
      parallelism: 2
      template:
        spec: {restartPolicy: Never, automountServiceAccountToken: false, containers: [{name: web, image: web:1}]}
  - {apiVersion: batch/v1, kind: CronJob, metadata: {name: web}, spec: {schedule: "* * * * *", jobTemplate: {spec: *job}}}

- - apiVersion: v1
    kind: Service
    metadata: {name: web, labels: {l<n>: web}}
    spec: {selector: {app: web}, externalIPs: [<address>], ports: [{name: p<n>, port: <port>}]}

- - {apiVersion: v1, kind: Service, metadata: {name: web}, spec: {clusterIP: None, ports: [{name: p<n>, port: <port>}]}}
  - apiVersion: discovery.k8s.io/v1
    kind: EndpointSlice
    metadata: {name: web, labels: {kubernetes.io/service-name: web}}
    addressType: IPv4
    ports: [{name: p<n>, port: <port>}]
    endpoints: [{addresses: [<address>], hostname: h<n>}]

- - {apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{name: p<n>, port: <port>}]}}
  - apiVersion: v1
    kind: Endpoints
    metadata: {name: web, labels: {l<n>: web}}
    subsets: [{addresses: [{ip: <address>}], ports: [{name: p<n>, port: <port>}]}]

- - apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    metadata: {name: web}
    spec:
      podSelector: {}
      ingress:
        - from: [{ipBlock: {cidr: 198.18.0.0/15, except: [<address>/32]}}]
          ports: [{port: <port>}]
      egress:
        - to: [{namespaceSelector: {matchExpressions: [{key: k<n>, operator: DoesNotExist}]}}]
          ports: [{port: p<n>}]

- - {apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}
  - apiVersion: networking.k8s.io/v1
    kind: Ingress
    metadata: {name: web, annotations: {nginx.ingress.kubernetes.io/use-regex: "true"}}
    spec:
      tls: [{secretName: s<n>}]
      rules: &rules
        - host: h<n>.lab.test
          http:
            paths:
              - {path: "/<n>(a{30}){30}", pathType: ImplementationSpecific, backend: {service: {name: web, port: {number: 80}}}}
  - apiVersion: networking.k8s.io/v1
    kind: Ingress
    metadata:
      name: canary
      annotations:
        nginx.ingress.kubernetes.io/canary: "true"
        nginx.ingress.kubernetes.io/canary-by-header: X-Canary
        nginx.ingress.kubernetes.io/canary-by-header-pattern: "(a{60}){60}"
    spec: {rules: *rules}
  - {apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: web}, spec: {controller: lab.test/web}}

- - {apiVersion: v1, kind: Namespace, metadata: {name: web}}
  - {apiVersion: v1, kind: Node, metadata: {name: n1}, spec: {taints: [{key: t<n>, effect: PreferNoSchedule}]}}
  - {apiVersion: v1, kind: LimitRange, metadata: {name: web}, spec: {limits: [{type: Container, default: {memory: 1Mi}}]}}
  - {apiVersion: v1, kind: ResourceQuota, metadata: {name: web}, spec: {hard: {count/k<n>.lab.test: "1"}}}
  - {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: web}, value: 1}
  - {apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: web}, handler: web}
  - {apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: web}, spec: {leaseDurationSeconds: 1}}
  - {apiVersion: v1, kind: Event, metadata: {name: web}, involvedObject: {kind: Event, name: web, namespace: lab}, count: 1}

- - {apiVersion: v1, kind: ServiceAccount, metadata: {name: web}, secrets: [{name: s<n>}]}
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: Role
    metadata: {name: web}
    rules: &permissions [{apiGroups: [g<n>], resources: [r<n>], verbs: [get]}]
  - {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: part, labels: {app: web}}, rules: *permissions}
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRole
    metadata: {name: web, labels: {app: web}}
    aggregationRule: {clusterRoleSelectors: [{matchExpressions: [{key: app, operator: In, values: [v<n>, web]}]}]}
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: RoleBinding
    metadata: {name: web}
    roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: web}
    subjects: [{kind: User, name: u<n>}]
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRoleBinding
    metadata: {name: web}
    roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: web}
    subjects: [{kind: User, name: web}]
  - apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    metadata: {name: web}
    spec:
      signerName: lab.test/web
      usages: [client auth]
      request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlHTk1FRUNBUUF3RGpFTU1Bb0dBMVVFQXd3RGQyVmlNQ293QlFZREsyVndBeUVBeVpsSU9PQjgyNGEvTFdaVQpUUFAwTDVUY3kvalZXTWNURi8wU0dWcjFmcFdnQURBRkJnTXJaWEFEUVFCdm11R3hVMXllMmVScG5pVFFiaS9HCkUxV25RQ3EwUGRkMzZySEZNb1ZXQ3pJMUM4Vkk4WjZIN2VTUk5tKytJRWl5NldoM2dXZy8wYVNRZm5TQzR5MFAKLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==

- - {apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: web}, provisioner: csi.lab.test, parameters: {k<n>: web}}
  - {apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: csi.lab.test}, spec: {attachRequired: true}}
  - apiVersion: v1
    kind: PersistentVolume
    metadata: {name: web}
    spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, csi: {driver: csi.lab.test, volumeHandle: web}}
  - {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: web}, spec: *claim}
  - {apiVersion: storage.k8s.io/v1, kind: CSINode, metadata: {name: n1}, spec: {drivers: [{name: d<n>.lab.test, nodeID: n1}]}}
  - {apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, metadata: {name: web}, storageClassName: web}
  - apiVersion: storage.k8s.io/v1
    kind: VolumeAttachment
    metadata: {name: web}
    spec: {attacher: csi.lab.test, nodeName: n1, source: {persistentVolumeName: web}}
  - {apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, metadata: {name: web}, driverName: csi.lab.test, parameters: {a: b}}

- - {apiVersion: resource.k8s.io/v1, kind: DeviceClass, metadata: {name: web}, spec: {}}
  - apiVersion: resource.k8s.io/v1
    kind: ResourceSlice
    metadata: {name: web}
    spec:
      driver: dra.lab.test
      nodeName: n1
      pool: {name: web, generation: 1, resourceSliceCount: 1}
      devices: [{name: d<n>}]
  - apiVersion: resource.k8s.io/v1
    kind: ResourceClaim
    metadata: {name: web}
    spec: &devices
      devices:
        requests:
          - name: r<n>
            exactly: {deviceClassName: web, selectors: [{cel: {expression: "!device.driver.matches('<n>(a{30}){30}')"}}]}
  - {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, metadata: {name: web}, spec: {spec: *devices}}
  - apiVersion: v1
    kind: Pod
    metadata: {name: devices}
    spec:
      automountServiceAccountToken: false
      containers: [{name: web, image: web:1}]
      resourceClaims: [{name: r<n>, resourceClaimName: web}]

- - apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {name: webs.lab.test}
    spec:
      group: lab.test
      scope: Namespaced
      names: {plural: webs, kind: Web, shortNames: [w<n>]}
      versions:
        - name: v1
          served: true
          storage: true
          schema:
            openAPIV3Schema:
              type: object
              properties:
                spec: {type: string, pattern: "(a{30}){30}", x-kubernetes-validations: [{rule: "self + self != self"}]}
  - {apiVersion: apiregistration.k8s.io/v1, kind: APIService, metadata: {name: v1.web.test}, spec: {group: web.test, version: v1, groupPriorityMinimum: 1, versionPriority: 1, service: {namespace: lab, name: web}}}
  - {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, metadata: {name: web}, spec: {cidrs: [198.18.0.0/24]}}
  - {apiVersion: networking.k8s.io/v1, kind: IPAddress, metadata: {name: 198.18.0.1}, spec: {parentRef: {resource: services, name: web}}}
  - {apiVersion: flowcontrol.apiserver.k8s.io/v1, kind: PriorityLevelConfiguration, metadata: {name: web}, spec: {type: Limited, limited: {limitResponse: {type: Reject}}}}
  - {apiVersion: flowcontrol.apiserver.k8s.io/v1, kind: FlowSchema, metadata: {name: web}, spec: {priorityLevelConfiguration: {name: web}}}

- - apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingAdmissionPolicy
    metadata: {name: web}
    spec:
      matchConstraints: {resourceRules: [{apiGroups: [lab.test], apiVersions: [v1], operations: [CREATE], resources: [r<n>]}]}
      validations: [{expression: "object.metadata.name != '<n>'"}]
  - apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingAdmissionPolicyBinding
    metadata: {name: web}
    spec: {policyName: web, validationActions: [Deny]}
  - apiVersion: admissionregistration.k8s.io/v1
    kind: MutatingWebhookConfiguration
    metadata: {name: web}
    webhooks: &webhooks
      - {name: w<n>.lab.test, admissionReviewVersions: [v1], sideEffects: None, clientConfig: {service: {namespace: lab, name: web}}}
  - {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: web}, webhooks: *webhooks}
