FROM registry.example.com/ml/hayate-worker:0.6.0
COPY custom-program.ts .
