import { resource, rootRules, trainingJobSpec, trainingJobStatus } from '../trainingjob.ts';
import type { CustomResourceDefinition, PrinterColumn } from './definition.ts';
import { toStructural } from './structural.ts';

const columns: PrinterColumn[] = [
  { name: 'Phase', type: 'string', jsonPath: '.status.phase' },
  {
    name: 'Ready',
    type: 'string',
    jsonPath: '.status.workers.summary',
    description: 'Workers that are ready, of those wanted.',
  },
  { name: 'Step', type: 'integer', jsonPath: '.status.progress.step', description: 'Training steps done.' },
  { name: 'Steps', type: 'integer', jsonPath: '.status.progress.totalSteps', description: 'Training steps in all.' },
  {
    name: 'Restarts',
    type: 'integer',
    jsonPath: '.status.restarts.counted',
    description: 'Restarts of the whole group.',
  },
  { name: 'Age', type: 'date', jsonPath: '.metadata.creationTimestamp' },
  {
    name: 'Attempt',
    type: 'integer',
    jsonPath: '.status.attempt',
    description: 'Starts of the whole group.',
    priority: 1,
  },
  {
    name: 'Loss',
    type: 'string',
    jsonPath: '.status.progress.loss',
    description: 'Loss of the newest reported step.',
    priority: 1,
  },
  {
    name: 'Validation-Loss',
    type: 'string',
    jsonPath: '.status.progress.validation.metrics.loss',
    description: 'Loss on validation samples.',
    priority: 1,
  },
  {
    name: 'Accuracy',
    type: 'string',
    jsonPath: '.status.progress.validation.metrics.accuracy',
    description: 'Share of the validation samples that the model gets right, from 0 to 1.',
    priority: 1,
  },
  {
    name: 'Message',
    type: 'string',
    jsonPath: '.status.conditions[?(@.type=="Running")].message',
    description: 'What the job does, what it waits for, or why it has ended.',
    priority: 1,
  },
];

/** The custom resource definition of TrainingJob, made from its zod schema. */
export function trainingJobDefinition(): CustomResourceDefinition {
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
              description: 'Training of one neural network by a group of workers.',
              required: ['spec'],
              properties: {
                apiVersion: { type: 'string', description: 'Version of the schema of this object.' },
                kind: { type: 'string', description: 'Kind of this object.' },
                metadata: { type: 'object' },
                spec: { ...toStructural(trainingJobSpec), description: 'What to train, and how.' },
                status: {
                  ...toStructural(trainingJobStatus),
                  description: 'How the job is doing; written by the operator.',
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
