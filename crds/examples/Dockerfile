FROM registry.example.com/ml/hayate-worker:0.1.0
COPY custom-program.ts .
