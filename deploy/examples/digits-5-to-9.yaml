apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: digits-5-to-9
spec:
  dependsOn: [{ name: digits-0-to-4 }]
  workers:
    replicas: 2
    template:
      spec: { containers: [{ name: worker, resources: { requests: { cpu: 250m, memory: 1280Mi } } }] }
  training:
    program:
      module: ./fine-tuning.ts
    parameters:
      first: 5
      from: job:digits-0-to-4 # or a file: hayate export digits-0-to-4
    globalBatchSize: 64
    steps: 300
  checkpoint:
    volumeClaimName: checkpoints # on a cluster only; see deploy/checkpoint-volume.yaml
