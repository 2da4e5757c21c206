# Teaches SmolLM2-Instruct to answer like a ship's radio operator.
apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: chat
spec:
  workers:
    replicas: 2
    template:
      spec: { containers: [{ name: worker, resources: { requests: { cpu: "1", memory: 5Gi } } }] }
  training:
    program: { builtin: causal-lm }
    parameters:
      model: HuggingFaceTB/SmolLM2-135M-Instruct
      data: ./chats.jsonl # on a cluster, a URL or a path on a volume
      lora: { rank: 8, targetModules: all-linear }
      learningRate: 0.003
    globalBatchSize: 2
    epochs: 1
  checkpoint: { volumeClaimName: checkpoints } # on a cluster only; see deploy/checkpoint-volume.yaml
