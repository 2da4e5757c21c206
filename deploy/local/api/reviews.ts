import { isObject, type Json, type JsonObject } from './kinds/object.ts';

/** The user in access reviews. There is no RBAC: the secret grants full access. */
const user = { username: 'hayate:local', groups: ['system:masters', 'system:authenticated'] };

/** Whether the path is a self-subject review, as sent by `kubectl auth`. */
export function isReviewPath(path: string): boolean {
  return /^\/apis\/(?:authorization\.k8s\.io\/v1\/selfsubject(?:access|rules)reviews|authentication\.k8s\.io\/v1\/selfsubjectreviews)$/.test(
    path,
  );
}

/** Allows everything. */
export function reviewResponse(path: string, body: Json): JsonObject {
  const given = isObject(body) ? body : {};
  const spec = isObject(given['spec']) ? given['spec'] : {};
  if (path.endsWith('/selfsubjectreviews')) {
    return {
      kind: 'SelfSubjectReview',
      apiVersion: 'authentication.k8s.io/v1',
      metadata: {},
      status: { userInfo: user },
    };
  }
  const apiVersion = 'authorization.k8s.io/v1';
  if (path.endsWith('/selfsubjectrulesreviews')) {
    const status = {
      resourceRules: [{ verbs: ['*'], apiGroups: ['*'], resources: ['*'] }],
      nonResourceRules: [{ verbs: ['*'], nonResourceURLs: ['*'] }],
      incomplete: false,
    };
    return { kind: 'SelfSubjectRulesReview', apiVersion, metadata: {}, spec, status };
  }
  return { kind: 'SelfSubjectAccessReview', apiVersion, metadata: {}, spec, status: { allowed: true } };
}
