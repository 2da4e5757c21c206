FROM registry.example.com/ml/hayate-worker:0.7.0
COPY custom-program.ts .
