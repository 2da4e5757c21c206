FROM registry.example.com/ml/hayate-worker:0.10.0
COPY custom-program.ts .
