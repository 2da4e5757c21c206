FROM registry.example.com/ml/hayate-worker:0.5.0
COPY custom-program.ts .
