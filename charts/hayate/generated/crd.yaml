# Generated from crds/trainingjob.ts by `npm run generate`. Do not edit.
group: hayate.dev
scope: Namespaced
names:
  kind: TrainingJob
  listKind: TrainingJobList
  plural: trainingjobs
  singular: trainingjob
  shortNames:
    - tj
  categories:
    - all
versions:
  - name: v1alpha1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        description: Training of one neural network by a group of workers.
        required:
          - spec
        properties:
          apiVersion:
            type: string
            description: Version of the schema of this object.
          kind:
            type: string
            description: Kind of this object.
          metadata:
            type: object
          spec:
            type: object
            required:
              - workers
              - training
            x-kubernetes-validations:
              - rule: self.workers.replicas < 1 || self.workers.processesPerWorker < 1 || self.training.globalBatchSize % (self.workers.replicas * self.workers.processesPerWorker) == 0
                message: training.globalBatchSize must be a multiple of workers.replicas × workers.processesPerWorker
                fieldPath: .training.globalBatchSize
              - rule: self.training.precision != 'TF32' || self.workers.resourceName != '' || (has(self.workers.template.spec) && has(self.workers.template.spec.containers) && size(self.workers.template.spec.containers) > 0 && has(self.workers.template.spec.containers[0].resources) && has(self.workers.template.spec.containers[0].resources.limits) && has(self.workers.template.spec.containers[0].resources.limits.nvidia__dot__com__slash__gpu) && string(self.workers.template.spec.containers[0].resources.limits.nvidia__dot__com__slash__gpu) != '0')
                message: TF32 is computed by GPUs only; set workers.resourceName, for example to nvidia.com/gpu, or training.precision to Float32
                fieldPath: .training.precision
              - rule: self.communication.transport == 'Auto' || (self.workers.resourceName == '' && !(has(self.workers.template.spec) && has(self.workers.template.spec.containers) && size(self.workers.template.spec.containers) > 0 && has(self.workers.template.spec.containers[0].resources) && has(self.workers.template.spec.containers[0].resources.limits) && has(self.workers.template.spec.containers[0].resources.limits.nvidia__dot__com__slash__gpu) && string(self.workers.template.spec.containers[0].resources.limits.nvidia__dot__com__slash__gpu) != '0'))
                message: GPUs exchange gradients by NCCL; leave communication.transport out, or set it to Auto
                fieldPath: .communication.transport
              - rule: self.suspend || oldSelf.suspend || self.workers == oldSelf.workers
                message: workers can change only while suspend is true
                fieldPath: .workers
              - rule: self.suspend || oldSelf.suspend || self.training == oldSelf.training
                message: training can change only while suspend is true
                fieldPath: .training
              - rule: self.suspend || oldSelf.suspend || self.communication.port == oldSelf.communication.port
                message: communication.port can change only while suspend is true
                fieldPath: .communication.port
            properties:
              suspend:
                type: boolean
                description: While true, the job has no pods. When it is false again, the job goes on from its last checkpoint.
                default: false
              workers:
                type: object
                description: The group of worker pods.
                required:
                  - replicas
                x-kubernetes-validations:
                  - rule: self.resourceName != '' || !(has(self.template.spec) && has(self.template.spec.containers) && size(self.template.spec.containers) > 0 && has(self.template.spec.containers[0].resources) && has(self.template.spec.containers[0].resources.limits)) || !((has(self.template.spec.containers[0].resources.limits.amd__dot__com__slash__gpu) && string(self.template.spec.containers[0].resources.limits.amd__dot__com__slash__gpu) != '0') || (has(self.template.spec.containers[0].resources.limits.gpu__dot__intel__dot__com__slash__i915) && string(self.template.spec.containers[0].resources.limits.gpu__dot__intel__dot__com__slash__i915) != '0') || (has(self.template.spec.containers[0].resources.limits.gpu__dot__intel__dot__com__slash__xe) && string(self.template.spec.containers[0].resources.limits.gpu__dot__intel__dot__com__slash__xe) != '0'))
                    message: "the worker would not use its GPUs: set workers.resourceName to the GPU resource in resources.limits of the worker's container"
                    fieldPath: .resourceName
                  - rule: "!(has(self.template.spec) && has(self.template.spec.containers) && size(self.template.spec.containers) > 0 && has(self.template.spec.containers[0].resources) && has(self.template.spec.containers[0].resources.limits)) || !((has(self.template.spec.containers[0].resources.limits.nvidia__dot__com__slash__gpu) && (self.resourceName == 'nvidia.com/gpu' || (self.resourceName == '' && string(self.template.spec.containers[0].resources.limits.nvidia__dot__com__slash__gpu) != '0')) && string(self.template.spec.containers[0].resources.limits.nvidia__dot__com__slash__gpu) != string(self.processesPerWorker)) || (has(self.template.spec.containers[0].resources.limits.amd__dot__com__slash__gpu) && self.resourceName == 'amd.com/gpu' && string(self.template.spec.containers[0].resources.limits.amd__dot__com__slash__gpu) != string(self.processesPerWorker)) || (has(self.template.spec.containers[0].resources.limits.gpu__dot__intel__dot__com__slash__i915) && self.resourceName == 'gpu.intel.com/i915' && string(self.template.spec.containers[0].resources.limits.gpu__dot__intel__dot__com__slash__i915) != string(self.processesPerWorker)) || (has(self.template.spec.containers[0].resources.limits.gpu__dot__intel__dot__com__slash__xe) && self.resourceName == 'gpu.intel.com/xe' && string(self.template.spec.containers[0].resources.limits.gpu__dot__intel__dot__com__slash__xe) != string(self.processesPerWorker)))"
                    message: "each process of a worker computes on one GPU: set workers.processesPerWorker to the number of GPUs in resources.limits of the worker's container"
                    fieldPath: .processesPerWorker
                  - rule: self.resourceName == '' || self.resourceName.contains('/')
                    message: give the resource its full name, with its maker's domain, such as nvidia.com/gpu
                    fieldPath: .resourceName
                properties:
                  replicas:
                    type: integer
                    description: "Number of workers: one pod each."
                    minimum: 1
                    maximum: 1024
                    format: int32
                  processesPerWorker:
                    type: integer
                    description: Number of processes in each worker. Each process is one rank and uses one GPU. To use whole GPU machines, set this to the number of GPUs in a machine. Processes of one worker also exchange gradients faster than those of several.
                    default: 1
                    minimum: 1
                    maximum: 64
                    format: int32
                  resourceName:
                    type: string
                    description: Extended resource of which each process gets one, for example nvidia.com/gpu. Workers then compute on GPUs, or fail if there is none. Empty = nvidia.com/gpu if the limits of the first container ask for it; otherwise workers compute on the CPU.
                    default: ""
                    maxLength: 253
                  template:
                    type: object
                    description: PodTemplateSpec of a worker; the first container is the worker.
                    default: {}
                    x-kubernetes-validations:
                      - rule: "!has(self.spec) || !has(self.spec.containers) || self.spec.containers.all(c, !has(c.env) || c.env.all(e, !e.name.startsWith('HAYATE_')))"
                        message: environment variables that start with HAYATE_ are reserved for the operator
                    properties:
                      metadata:
                        type: object
                        properties:
                          labels:
                            type: object
                            additionalProperties:
                              type: string
                              maxLength: 63
                          annotations:
                            type: object
                            additionalProperties:
                              type: string
                              maxLength: 65536
                      spec:
                        type: object
                        properties:
                          containers:
                            type: array
                            description: The first container is the worker.
                            minItems: 1
                            maxItems: 16
                            items:
                              type: object
                              required:
                                - name
                              properties:
                                name:
                                  type: string
                                  minLength: 1
                                  maxLength: 63
                                image:
                                  type: string
                                  description: Image of the worker; omitted = the operator's default worker image.
                                  maxLength: 512
                                command:
                                  type: array
                                  maxItems: 64
                                  items:
                                    type: string
                                    maxLength: 4096
                                args:
                                  type: array
                                  maxItems: 256
                                  items:
                                    type: string
                                    maxLength: 4096
                                workingDir:
                                  type: string
                                  maxLength: 4096
                                env:
                                  type: array
                                  maxItems: 256
                                  items:
                                    type: object
                                    required:
                                      - name
                                    properties:
                                      name:
                                        type: string
                                        description: Name of the variable; names starting with HAYATE_ are reserved.
                                        minLength: 1
                                        maxLength: 256
                                      value:
                                        type: string
                                        maxLength: 32768
                                    x-kubernetes-preserve-unknown-fields: true
                                resources:
                                  type: object
                                  properties:
                                    limits:
                                      type: object
                                      properties:
                                        nvidia.com/gpu:
                                          anyOf:
                                            - type: integer
                                            - type: string
                                          x-kubernetes-int-or-string: true
                                        amd.com/gpu:
                                          anyOf:
                                            - type: integer
                                            - type: string
                                          x-kubernetes-int-or-string: true
                                        gpu.intel.com/i915:
                                          anyOf:
                                            - type: integer
                                            - type: string
                                          x-kubernetes-int-or-string: true
                                        gpu.intel.com/xe:
                                          anyOf:
                                            - type: integer
                                            - type: string
                                          x-kubernetes-int-or-string: true
                                      x-kubernetes-preserve-unknown-fields: true
                                  x-kubernetes-preserve-unknown-fields: true
                              x-kubernetes-preserve-unknown-fields: true
                          restartPolicy:
                            type: string
                            description: "Only Never: the operator restarts the whole group, never one pod."
                            enum:
                              - Never
                        x-kubernetes-preserve-unknown-fields: true
                    x-kubernetes-preserve-unknown-fields: true
              training:
                type: object
                description: What is trained.
                required:
                  - program
                  - globalBatchSize
                x-kubernetes-validations:
                  - rule: has(self.steps) != has(self.epochs)
                    message: give exactly one of steps and epochs
                    fieldPath: .steps
                properties:
                  program:
                    type: object
                    description: "The training program: either builtin or module."
                    x-kubernetes-validations:
                      - rule: has(self.builtin) != has(self.module)
                        message: give exactly one of builtin and module
                      - rule: "!has(self.configMap) || !has(self.module) || !self.module.startsWith('/')"
                        message: with configMap, module is a path in the ConfigMap, such as train.ts, and does not start with a slash
                        fieldPath: .module
                      - rule: "!has(self.configMap) || !has(self.builtin)"
                        message: a built-in program needs no ConfigMap; leave out configMap, or give module instead of builtin
                        fieldPath: .configMap
                    properties:
                      builtin:
                        type: string
                        description: A program that comes with Hayate.
                        enum:
                          - mnist
                          - alexnet
                          - vgg16
                          - resnet50
                      module:
                        type: string
                        description: Path of the program's module, in the worker's image or in configMap. Its default export is defineTraining(…).
                        minLength: 1
                        maxLength: 4096
                      configMap:
                        type: object
                        description: ConfigMap that contains the program; module is then a path in it. The workers wait until it exists. Each restart reads the ConfigMap again, so give a changed program a ConfigMap with a new name.
                        required:
                          - name
                        properties:
                          name:
                            type: string
                            description: Name of a ConfigMap in the namespace of the job.
                            minLength: 1
                            maxLength: 253
                          items:
                            type: array
                            description: Keys to mount, each with a path. Omitted = all keys; each becomes a file with the name of its key.
                            maxItems: 1024
                            items:
                              type: object
                              required:
                                - key
                                - path
                              x-kubernetes-validations:
                                - rule: "!self.path.startsWith('/') && !self.path.startsWith('..') && !self.path.contains('/../') && !self.path.endsWith('/..')"
                                  message: "must be relative and stay inside the volume: no slash at the start and no .."
                                  fieldPath: .path
                              properties:
                                key:
                                  type: string
                                  description: Key of the ConfigMap.
                                  minLength: 1
                                  maxLength: 253
                                path:
                                  type: string
                                  description: Path of the file, relative to the mounted ConfigMap; it may contain folders.
                                  minLength: 1
                                  maxLength: 1024
                  parameters:
                    type: object
                    description: Parameters of the program, whose own schema checks them when a worker starts.
                    default: {}
                    x-kubernetes-preserve-unknown-fields: true
                  globalBatchSize:
                    type: integer
                    description: Samples in one step, over all workers. Must be a multiple of workers.replicas × workers.processesPerWorker.
                    minimum: 1
                    maximum: 1048576
                    format: int32
                  steps:
                    type: integer
                    description: Number of training steps. Give exactly one of steps and epochs.
                    minimum: 1
                    maximum: 2147483647
                    format: int32
                  epochs:
                    type: integer
                    description: Number of passes over the training data, whose size the program must declare. The job runs ceil(epochs × samples / globalBatchSize) steps; see status.progress.totalSteps.
                    minimum: 1
                    maximum: 2147483647
                    format: int32
                  seed:
                    type: integer
                    description: Decides the initial weights, the order of the data and dropout.
                    default: 42
                    minimum: 0
                    maximum: 2147483647
                    format: int32
                  precision:
                    type: string
                    description: Float32 computes in float32 throughout. TF32 rounds the factors of matrix products and convolutions to 10 bits of mantissa instead of 23 and sums the products in float32, for speed; everything else, weights and gradients too, stays float32. TF32 needs workers.resourceName and a GPU of the Ampere generation or newer.
                    default: Float32
                    enum:
                      - Float32
                      - TF32
              communication:
                type: object
                description: How workers exchange gradients.
                default:
                  order: Priority
                  algorithm: Auto
                  transport: Auto
                  port: 29600
                  timeoutSeconds: 120
                properties:
                  order:
                    type: string
                    description: "Priority: the gradients that the next forward pass needs first are sent first. FIFO: gradients are sent in the order in which they are ready."
                    default: Priority
                    enum:
                      - Priority
                      - FIFO
                  algorithm:
                    type: string
                    description: "How gradients are summed. OneShot: each worker receives all gradients and adds them (all-gather). TwoShot: each worker adds one part, then all exchange the sums (reduce-scatter and all-gather). Auto: the faster way for each size."
                    default: Auto
                    enum:
                      - Auto
                      - OneShot
                      - TwoShot
                  transport:
                    type: string
                    description: "What carries gradients between workers on CPUs. TCP is several times as fast as GRPC, which is for networks that allow nothing else. Auto: TCP if the worker can use it. GPUs exchange gradients by NCCL, and accept only Auto."
                    default: Auto
                    enum:
                      - Auto
                      - TCP
                      - GRPC
                  port:
                    type: integer
                    description: Port for control messages (gRPC). Workers on CPUs exchange gradients on the ports after it, one for each process of a worker. GPUs exchange gradients by NCCL, on ports that it chooses.
                    default: 29600
                    minimum: 1024
                    maximum: 65000
                    format: int32
                  timeoutSeconds:
                    type: integer
                    description: If a worker waits this long for gradients of another, the attempt ends, and the missing rank is named.
                    default: 120
                    minimum: 1
                    maximum: 86400
                    format: int32
              memory:
                type: object
                description: How device memory is planned.
                default:
                  recycling: true
                properties:
                  recycling:
                    type: boolean
                    description: Frees each buffer after its last use, so that the same step can use its memory again. False keeps all buffers until the end of the step, for comparison.
                    default: true
              checkpoint:
                type: object
                description: "Checkpoints: weights, optimizer state, step and data position."
                default:
                  everySteps: 100
                  keep: 2
                  directory: checkpoints
                x-kubernetes-validations:
                  - rule: "!has(self.volumeClaimName) || !self.directory.startsWith('/') || (self.directory + '/').startsWith('/volume/')"
                    message: with volumeClaimName, directory must be relative or begin with /volume/, where the claim is mounted
                    fieldPath: .directory
                properties:
                  everySteps:
                    type: integer
                    description: Steps between checkpoints. A restart repeats at most this many steps.
                    default: 100
                    minimum: 1
                    maximum: 2147483647
                    format: int32
                  keep:
                    type: integer
                    description: Number of checkpoints to keep; older ones are deleted.
                    default: 2
                    minimum: 1
                    maximum: 1000
                    format: int32
                  directory:
                    type: string
                    description: Directory for checkpoints and trained weights. Jobs may share a directory, since each has a folder of its own in it. A relative path counts from /volume in the container of rank 0; on one machine, from a directory that all jobs share.
                    default: checkpoints
                    minLength: 1
                    maxLength: 4096
                  volumeClaimName:
                    type: string
                    description: PersistentVolumeClaim in the job's namespace that keeps checkpoints and trained weights when the pods are gone. Only the pod of rank 0 mounts it, at /volume. Omitted = they are lost with that pod, unless workers.template mounts a volume for directory. Has no effect on one machine, where they are always kept.
                    maxLength: 253
                    pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                  ttlSecondsAfterDeleted:
                    type: integer
                    description: "Delete the checkpoints this long after the job was deleted. Other jobs of the same namespace and directory do this when they start: the time begins when the first of them notices that the job is gone, and the next one to start after the time is over deletes the checkpoints. Omitted = checkpoints stay."
                    minimum: 0
                    maximum: 2147483647
                    format: int32
                  resumeFrom:
                    type: string
                    description: Name of an earlier TrainingJob whose newest checkpoint this job starts from, until it has checkpoints of its own. The earlier job must have the same namespace and directory, and may have been deleted. This job fails if no checkpoint fits.
                    minLength: 1
                    maxLength: 253
                  acceptChangedProgram:
                    type: boolean
                    description: Resume from a checkpoint even if training.program.module, or a file that it imports, has changed since. Otherwise the job fails and names the changed files.
              failurePolicy:
                type: object
                description: What happens when a worker fails.
                default:
                  maxRestarts: 10
                  backoff:
                    initialSeconds: 5
                    factor: 2
                    maxSeconds: 300
                    resetAfterSeconds: 1800
                  forceDeleteAfterSeconds: 120
                properties:
                  maxRestarts:
                    type: integer
                    description: Most restarts of the whole group after failures, over the life of the job. After one more failure the job is Failed.
                    default: 10
                    minimum: 0
                    maximum: 1000
                    format: int32
                  backoff:
                    type: object
                    description: How long the group waits before it starts again.
                    default:
                      initialSeconds: 5
                      factor: 2
                      maxSeconds: 300
                      resetAfterSeconds: 1800
                    properties:
                      initialSeconds:
                        type: number
                        description: Wait before the first restart.
                        default: 5
                        minimum: 0
                        maximum: 86400
                      factor:
                        type: number
                        description: Each further wait is this many times as long.
                        default: 2
                        minimum: 1
                        maximum: 10
                      maxSeconds:
                        type: number
                        description: Longest wait.
                        default: 300
                        minimum: 0
                        maximum: 86400
                      resetAfterSeconds:
                        type: number
                        description: After an attempt that ran this long, the backoff begins with initialSeconds again.
                        default: 1800
                        minimum: 1
                        maximum: 604800
                  forceDeleteAfterSeconds:
                    type: integer
                    description: A pod that is still Terminating this long after its grace period, as on a lost node, is deleted by force, so that the group can start again.
                    default: 120
                    minimum: 0
                    maximum: 86400
                    format: int32
              limits:
                type: object
                description: Time limits.
                default:
                  startupSeconds: 900
                properties:
                  startupSeconds:
                    type: integer
                    description: A group that is not training this long after its last worker was given a node counts as failed. A group that has only a part of its nodes after this time gives them back and tries again later.
                    default: 900
                    minimum: 1
                    maximum: 86400
                    format: int32
              cleanup:
                type: object
                description: What is removed at the end.
                default:
                  pods: Running
                properties:
                  pods:
                    type: string
                    description: Which pods are deleted when the job has finished.
                    default: Running
                    enum:
                      - None
                      - Running
                      - All
                  ttlSecondsAfterFinished:
                    type: integer
                    description: Delete the job itself this long after its end.
                    minimum: 0
                    maximum: 2147483647
                    format: int32
            description: What to train, and how.
          status:
            type: object
            properties:
              observedGeneration:
                type: integer
                format: int64
              phase:
                type: string
                enum:
                  - Pending
                  - Starting
                  - Running
                  - Restarting
                  - Suspended
                  - Succeeded
                  - Failed
              attempt:
                type: integer
                description: Number of the newest start of the whole group. Pods and messages of earlier starts are ignored.
                minimum: -2147483648
                maximum: 2147483647
                format: int32
              restarts:
                type: object
                description: "counted: restarts after failures, at most failurePolicy.maxRestarts. uncounted: restarts without a failure, as after an eviction. nextTime: the group starts again then."
                required:
                  - counted
                properties:
                  counted:
                    type: integer
                    minimum: -2147483648
                    maximum: 2147483647
                    format: int32
                  uncounted:
                    type: integer
                    minimum: -2147483648
                    maximum: 2147483647
                    format: int32
                  nextTime:
                    type: string
                    format: date-time
              workers:
                type: object
                required:
                  - desired
                  - created
                  - ready
                  - succeeded
                  - failed
                  - summary
                properties:
                  desired:
                    type: integer
                    minimum: -2147483648
                    maximum: 2147483647
                    format: int32
                  created:
                    type: integer
                    minimum: -2147483648
                    maximum: 2147483647
                    format: int32
                  ready:
                    type: integer
                    minimum: -2147483648
                    maximum: 2147483647
                    format: int32
                  succeeded:
                    type: integer
                    minimum: -2147483648
                    maximum: 2147483647
                    format: int32
                  failed:
                    type: integer
                    minimum: -2147483648
                    maximum: 2147483647
                    format: int32
                  summary:
                    type: string
                    maxLength: 32
              replicas:
                type: integer
                minimum: -2147483648
                maximum: 2147483647
                format: int32
              selector:
                type: string
                maxLength: 512
              progress:
                type: object
                required:
                  - step
                  - totalSteps
                  - time
                properties:
                  step:
                    type: integer
                    format: int64
                  totalSteps:
                    type: integer
                    format: int64
                  loss:
                    type: string
                    description: A decimal number, as text.
                    maxLength: 32
                  validation:
                    type: object
                    description: The last metrics of the model on validation samples.
                    required:
                      - step
                      - metrics
                    properties:
                      step:
                        type: integer
                        format: int64
                      metrics:
                        type: object
                        additionalProperties:
                          type: string
                          description: A decimal number, as text.
                          maxLength: 32
                  best:
                    type: object
                    description: The metrics of the best model so far.
                    required:
                      - step
                      - metrics
                    properties:
                      step:
                        type: integer
                        format: int64
                      metrics:
                        type: object
                        additionalProperties:
                          type: string
                          description: A decimal number, as text.
                          maxLength: 32
                  stoppedEarly:
                    type: string
                    description: Why the training ended before its last step.
                    maxLength: 1024
                  samplesPerSecond:
                    type: string
                    description: A decimal number, as text.
                    maxLength: 32
                  stepSeconds:
                    type: string
                    description: A decimal number, as text.
                    maxLength: 32
                  exposedCommunicationSeconds:
                    type: string
                    description: A decimal number, as text.
                    maxLength: 32
                  shortestStepSeconds:
                    type: string
                    description: What a step would take if gradients were exchanged in the best possible way.
                    maxLength: 32
                  memory:
                    type: object
                    required:
                      - predicted
                      - measured
                    properties:
                      predicted:
                        type: string
                        description: A decimal number, as text.
                        maxLength: 32
                      measured:
                        type: string
                        description: A decimal number, as text.
                        maxLength: 32
                      device:
                        type: string
                        description: A decimal number, as text.
                        maxLength: 32
                  engine:
                    type: string
                    maxLength: 64
                  weightsDigest:
                    type: string
                    maxLength: 128
                  time:
                    type: string
                    format: date-time
              checkpoint:
                type: object
                required:
                  - step
                  - time
                properties:
                  step:
                    type: integer
                    format: int64
                  time:
                    type: string
                    format: date-time
              failures:
                type: array
                maxItems: 10
                items:
                  type: object
                  required:
                    - attempt
                    - class
                    - reason
                    - message
                    - time
                  properties:
                    attempt:
                      type: integer
                      minimum: -2147483648
                      maximum: 2147483647
                      format: int32
                    class:
                      type: string
                      maxLength: 64
                    rank:
                      type: integer
                      minimum: -2147483648
                      maximum: 2147483647
                      format: int32
                    pod:
                      type: string
                      maxLength: 253
                    exitCode:
                      type: integer
                      minimum: -2147483648
                      maximum: 2147483647
                      format: int32
                    reason:
                      type: string
                      maxLength: 256
                    message:
                      type: string
                      maxLength: 1024
                    step:
                      type: integer
                      format: int64
                    time:
                      type: string
                      format: date-time
              conditions:
                type: array
                maxItems: 16
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys:
                  - type
                items:
                  type: object
                  required:
                    - type
                    - status
                    - lastTransitionTime
                    - reason
                    - message
                  properties:
                    type:
                      type: string
                      minLength: 1
                      maxLength: 316
                    status:
                      type: string
                      enum:
                        - "True"
                        - "False"
                        - Unknown
                    observedGeneration:
                      type: integer
                      format: int64
                    lastTransitionTime:
                      type: string
                      format: date-time
                    reason:
                      type: string
                      minLength: 1
                      maxLength: 1024
                    message:
                      type: string
                      maxLength: 32768
              startTime:
                type: string
                format: date-time
              attemptStartTime:
                type: string
                description: When the newest start of the whole group began.
                format: date-time
              completionTime:
                type: string
                format: date-time
            description: How the job is doing; written by the operator.
        x-kubernetes-validations:
          - rule: size(self.metadata.name) <= 45
            message: metadata.name must be no longer than 45 characters, since pod names are made of it
          - rule: self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
            message: metadata.name must be lower case letters, digits and dashes, starting with a letter, since a Service gets the same name
    subresources:
      status: {}
      scale:
        specReplicasPath: .spec.workers.replicas
        statusReplicasPath: .status.replicas
        labelSelectorPath: .status.selector
    additionalPrinterColumns:
      - name: Phase
        type: string
        jsonPath: .status.phase
      - name: Ready
        type: string
        jsonPath: .status.workers.summary
        description: Workers that are ready, of those wanted.
      - name: Step
        type: integer
        jsonPath: .status.progress.step
        description: Training steps done.
      - name: Steps
        type: integer
        jsonPath: .status.progress.totalSteps
        description: Training steps in all.
      - name: Restarts
        type: integer
        jsonPath: .status.restarts.counted
        description: Restarts of the whole group.
      - name: Age
        type: date
        jsonPath: .metadata.creationTimestamp
      - name: Attempt
        type: integer
        jsonPath: .status.attempt
        description: Starts of the whole group.
        priority: 1
      - name: Loss
        type: string
        jsonPath: .status.progress.loss
        description: Loss of the newest reported step.
        priority: 1
      - name: Validation-Loss
        type: string
        jsonPath: .status.progress.validation.metrics.loss
        description: Loss on validation samples.
        priority: 1
      - name: Accuracy
        type: string
        jsonPath: .status.progress.validation.metrics.accuracy
        description: Share of the validation samples that the model gets right, from 0 to 1.
        priority: 1
      - name: Message
        type: string
        jsonPath: .status.conditions[?(@.type=="Running")].message
        description: What the job does, what it waits for, or why it has ended.
        priority: 1
