import { resource, rootRules, trainingJobSpec, trainingJobStatus, unobserved } from '../trainingjob.ts';
import type { CustomResourceDefinition, PrinterColumn } from './apiextensions.ts';
import { toStructural } from './structural.ts';

const columns: PrinterColumn[] = [
  { name: 'Phase', type: 'string', jsonPath: '.status.phase' },
  {
    name: 'Ready',
    type: 'string',
    jsonPath: '.status.workers.summary',
    description: 'Ready workers out of workers.replicas. An elastic job may run with fewer.',
  },
  { name: 'Step', type: 'integer', jsonPath: '.status.progress.step', description: 'Completed training steps.' },
  { name: 'Steps', type: 'integer', jsonPath: '.status.progress.totalSteps', description: 'Total training steps.' },
  {
    name: 'Restarts',
    type: 'integer',
    jsonPath: '.status.restarts.counted',
    description: 'Number of restarts after failures.',
  },
  { name: 'Age', type: 'date', jsonPath: '.metadata.creationTimestamp' },
  {
    name: 'Attempt',
    type: 'integer',
    jsonPath: '.status.attempt',
    description: 'Current attempt number.',
    priority: 1,
  },
  {
    name: 'Loss',
    type: 'string',
    jsonPath: '.status.progress.loss',
    description: 'Training loss of the latest reported step.',
    priority: 1,
  },
  {
    name: 'Validation-Loss',
    type: 'string',
    jsonPath: '.status.progress.validation.metrics.loss',
    description: 'Latest validation loss.',
    priority: 1,
  },
  {
    name: 'Accuracy',
    type: 'string',
    jsonPath: '.status.progress.validation.metrics.accuracy',
    description: 'Latest validation accuracy, from 0 to 1.',
    priority: 1,
  },
  {
    name: 'Waiting',
    type: 'string',
    jsonPath: '.status.waiting.for',
    description: 'What the job waits for.',
    priority: 1,
  },
  {
    name: 'Message',
    type: 'string',
    jsonPath: '.status.conditions[?(@.type=="Running")].message',
    description: 'Human-readable state of the job.',
    priority: 1,
  },
];

export function trainingJobCrd(): CustomResourceDefinition {
  const { group, version, kind, listKind, plural, singular, shortNames, categories } = resource;
  return {
    apiVersion: 'apiextensions.k8s.io/v1',
    kind: 'CustomResourceDefinition',
    metadata: { name: `${plural}.${group}` },
    spec: {
      group,
      scope: 'Namespaced',
      names: { kind, listKind, plural, singular, shortNames: [...shortNames], categories: [...categories] },
      versions: [
        {
          name: version,
          served: true,
          storage: true,
          schema: {
            openAPIV3Schema: {
              type: 'object',
              description: 'TrainingJob runs data-parallel training of a neural network on a group of workers.',
              required: ['spec'],
              properties: {
                apiVersion: { type: 'string', description: 'Schema version of this object.' },
                kind: { type: 'string', description: 'Kind of this object.' },
                metadata: { type: 'object' },
                spec: { ...toStructural(trainingJobSpec), description: 'Desired state of the job.' },
                status: {
                  ...toStructural(trainingJobStatus),
                  description: 'Observed state of the job. Written by the operator.',
                  default: { observedGeneration: unobserved },
                },
              },
              'x-kubernetes-validations': [...rootRules],
            },
          },
          subresources: {
            status: {},
            scale: {
              specReplicasPath: '.spec.workers.replicas',
              statusReplicasPath: '.status.replicas',
              labelSelectorPath: '.status.selector',
            },
          },
          additionalPrinterColumns: columns,
        },
      ],
    },
  };
}
