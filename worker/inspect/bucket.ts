/** Checks a job's S3 bucket from the user's machine, with the `AWS_*` variables that its workers will have. */
import type { S3ClientConfig } from '@aws-sdk/client-s3';
import { isS3 } from '../io/storage/location.ts';
import { S3Storage } from '../io/storage/s3.ts';
import { trimmedKeys } from '../io/storage/s3-client.ts';

type Variables = Readonly<Record<string, string>>;

export type BucketCheck =
  | { outcome: 'usable' }
  | { outcome: 'unusable'; reason: string }
  /** The bucket could not be checked from this machine, but it may still work in the cluster. */
  | { outcome: 'unchecked'; reason: string };

const timeoutMs = 5000;
/** S3 errors that the workers would get too. Other errors, such as AccessDenied, may be specific to this machine. */
const definiteAnswers = /^(NoSuchBucket|InvalidAccessKeyId|SignatureDoesNotMatch)\b/;
const awsKeyId = /^A[KS]IA/;

/** Checks an S3 `directory` by listing it. A directory that is not in S3 always counts as usable. */
export async function checkBucket(directory: string, given: Variables): Promise<BucketCheck> {
  if (!isS3(directory)) return { outcome: 'usable' };
  const variables = { ...given, ...trimmedKeys(given) };
  const keyId = variables['AWS_ACCESS_KEY_ID'];
  if (!keyId) return { outcome: 'unchecked', reason: "the manifest does not name the workers' credentials" };
  // An access key that is not from AWS works only with an endpoint URL. If the manifest sets no endpoint URL, skip the
  // check instead of failing it, because the cluster may still add the URL.
  if (!endpointOf(variables) && !awsKeyId.test(keyId))
    return { outcome: 'unchecked', reason: 'the manifest does not name its endpoint' };
  try {
    await new S3Storage({ timeoutMs: () => timeoutMs }, clientConfigOf(variables)).list(directory);
    return { outcome: 'usable' };
  } catch (error) {
    const { message } = error as Error;
    if (!definiteAnswers.test(message))
      return { outcome: 'unchecked', reason: `this machine cannot list it (${message})` };
    const advice = message.startsWith('NoSuchBucket')
      ? 'create the bucket, or correct checkpoint.directory'
      : "correct AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the workers' Secret";
    return { outcome: 'unusable', reason: `${message}; ${advice}` };
  }
}

const endpointOf = (variables: Variables) => variables['AWS_ENDPOINT_URL_S3'] || variables['AWS_ENDPOINT_URL'];

/** Uses only the given variables. This machine's AWS settings must not apply, because the workers lack them. */
function clientConfigOf(variables: Variables): S3ClientConfig {
  const endpoint = endpointOf(variables);
  const sessionToken = variables['AWS_SESSION_TOKEN'];
  return {
    credentials: {
      accessKeyId: variables['AWS_ACCESS_KEY_ID'] ?? '',
      secretAccessKey: variables['AWS_SECRET_ACCESS_KEY'] ?? '',
      ...(sessionToken && { sessionToken }),
    },
    region: variables['AWS_REGION'] || variables['AWS_DEFAULT_REGION'] || 'us-east-1',
    ignoreConfiguredEndpointUrls: true,
    forcePathStyle: Boolean(endpoint),
    ...(endpoint && { endpoint }),
  };
}
