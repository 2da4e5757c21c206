# Run prepare.ts first.
apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: fashion-mnist
spec:
  workers:
    replicas: 2
  training:
    program:
      module: ./program.ts
    parameters:
      folder: /tmp/fashion-mnist
    globalBatchSize: 128
    epochs: 2
