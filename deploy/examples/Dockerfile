FROM registry.example.com/ml/hayate-worker:0.8.0
COPY custom-program.ts .
