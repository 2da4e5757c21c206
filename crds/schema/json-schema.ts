import { apiVersion, resource, trainingJobSpec } from '../trainingjob.ts';
import type { StructuralSchema } from './apiextensions.ts';
import { toStructural } from './structural.ts';

/** The JSON Schema of a manifest, for editors. It lacks the CEL rules, which `hayate validate` checks. */
export function manifestSchema(): object {
  return {
    $schema: 'http://json-schema.org/draft-07/schema#',
    title: resource.kind,
    type: 'object',
    required: ['apiVersion', 'kind', 'metadata', 'spec'],
    properties: {
      apiVersion: { const: apiVersion },
      kind: { const: resource.kind },
      metadata: { type: 'object' },
      spec: fromStructural(toStructural(trainingJobSpec)),
    },
  };
}

/** Converts a CRD schema to a JSON Schema that rejects unknown fields, as kubectl's strict validation does. */
function fromStructural(schema: StructuralSchema): object {
  const { properties, items, additionalProperties, format: _, ...rest } = schema;
  return {
    ...Object.fromEntries(Object.entries(rest).filter(([key]) => !key.startsWith('x-kubernetes-'))),
    ...(items && { items: fromStructural(items) }),
    ...(typeof additionalProperties === 'object' && { additionalProperties: fromStructural(additionalProperties) }),
    ...(properties && {
      properties: Object.fromEntries(Object.entries(properties).map(([name, field]) => [name, fromStructural(field)])),
      additionalProperties: schema['x-kubernetes-preserve-unknown-fields'] === true,
    }),
  };
}
