# Learns to score short answers above long ones.
apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: rewards
spec:
  workers:
    replicas: 1
    template:
      spec: { containers: [{ name: worker, resources: { requests: { cpu: "1", memory: 5Gi } } }] }
  training:
    program: { builtin: reward-model }
    parameters:
      model: HuggingFaceTB/SmolLM2-135M-Instruct # or job:NAME
      data: ./preferences.jsonl
      lora: {}
      validationSplit: 0.2
    globalBatchSize: 2
    epochs: 1
  checkpoint: { volumeClaimName: checkpoints } # on a cluster only; see deploy/checkpoint-volume.yaml
