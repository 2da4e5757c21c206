apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: tables
spec:
  workers:
    replicas: 1
  training:
    program:
      module: ./tables.js
    globalBatchSize: 4
    steps: 3
