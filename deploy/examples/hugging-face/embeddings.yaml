# Trains sentence embeddings with the loss in embeddings.ts.
apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: embeddings
spec:
  workers: { replicas: 1 }
  training:
    program: { module: ./embeddings.ts }
    globalBatchSize: 12
    epochs: 3
  checkpoint: { volumeClaimName: checkpoints } # on a cluster only; see deploy/checkpoint-volume.yaml
