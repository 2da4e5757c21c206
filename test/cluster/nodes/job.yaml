# An elastic job for the nodes of `npm run cluster`. It takes a step per second.
apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: spot
spec:
  workers:
    replicas: 4
    minReplicas: 2
    template:
      spec:
        containers:
          - name: worker
            envFrom: [{ secretRef: { name: s3 } }]
            resources: { limits: { example.com/device: 1 } } # one worker to a node
  training:
    program: { configMap: { name: node-programs }, module: small.ts }
    parameters: { batchMs: 1000 }
    globalBatchSize: 12
    steps: 600
  checkpoint: { directory: s3://models/jobs, everySteps: 10 }
