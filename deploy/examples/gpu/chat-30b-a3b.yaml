# Trains a LoRA adapter for the attention and all experts of Qwen3-30B-A3B on chats, on one node with eight GPUs.
apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: chat-30b-a3b
  labels: { kueue.x-k8s.io/queue-name: training }
spec:
  workers:
    replicas: 1
    processesPerWorker: 8
    resourceName: nvidia.com/gpu
    template:
      spec:
        terminationGracePeriodSeconds: 120 # for a last checkpoint
        containers:
          - name: worker
            resources: { requests: { cpu: 32, memory: 61Gi, ephemeral-storage: 64Gi } }
            envFrom: [{ secretRef: { name: s3 } }]
  training:
    program: { builtin: causal-lm }
    parameters:
      model: Qwen/Qwen3-30B-A3B
      data: hf://datasets/trl-lib/Capybara/data/train-*.parquet
      sequenceLength: 4096
      lora: { rank: 16, targetModules: all-linear }
    precision: BFloat16
    globalBatchSize: 32
    epochs: 2
  checkpoint:
    directory: s3://my-bucket/training
