# Run prepare.ts first.
apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: fortunes
spec:
  workers:
    replicas: 4
  training:
    program:
      module: ./program.ts
    parameters:
      folder: /tmp/fortunes
    globalBatchSize: 32
    epochs: 1
