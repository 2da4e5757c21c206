FROM registry.example.com/ml/hayate-worker:0.4.0
COPY custom-program.ts .
