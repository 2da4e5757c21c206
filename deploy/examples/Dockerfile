FROM registry.example.com/ml/hayate-worker:0.9.0
COPY custom-program.ts .
