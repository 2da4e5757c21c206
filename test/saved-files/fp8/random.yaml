apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: random
spec:
  workers:
    replicas: 1
  training:
    program:
      module: ./random.js
    globalBatchSize: 1
    steps: 3
