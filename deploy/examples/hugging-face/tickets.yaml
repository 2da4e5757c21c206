# Sorts support tickets into three classes.
apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: tickets
spec:
  workers: { replicas: 1 }
  training:
    program: { builtin: text-classification }
    parameters:
      model: sentence-transformers/all-MiniLM-L6-v2
      data: ./tickets.jsonl # {"text": "When will the lamp arrive?", "label": "shipping"}
      learningRate: 0.0003
    globalBatchSize: 8
    epochs: 2
  checkpoint: { volumeClaimName: checkpoints } # on a cluster only; see deploy/checkpoint-volume.yaml
