apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: blocks
spec:
  workers:
    replicas: 1
  training:
    program:
      module: ./blocks.js
    globalBatchSize: 4
    steps: 3
