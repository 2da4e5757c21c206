FROM registry.example.com/ml/hayate-worker:0.3.0
COPY custom-program.ts .
