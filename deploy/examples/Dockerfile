FROM registry.example.com/ml/hayate-worker:0.12.0
COPY custom-program.ts .
