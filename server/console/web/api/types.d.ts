/** A u64 as `parseJson` delivers it: decimal digits. */
export type U64 = string;

export interface StreamRef {
  basin: string;
  stream: string;
}

/** A basin or a stream in a list. */
export interface Resource {
  name: string;
  created_at: string;
  deleted_at: string | null;
  location?: string;
  cipher?: string | null;
  content_type?: string;
  ttl_secs?: string;
  /** With a TTL, only the earliest possible time. */
  expires_at?: string;
  forked_from?: string;
  watch?: { prefix: string };
  queue?: { prefix: string; suffix?: string; max_attempts: number };
  summary?: StreamSummary;
}

export interface QueuedStream {
  stream: string;
  tag: string;
  next: U64;
  tail: U64;
  state: string;
  attempts: number;
  error: string | null;
  worker?: string;
  since?: number;
  until?: number;
  alarm_at?: number;
}

export interface QueuePage {
  oldest_wait_secs?: number;
  counts: { ready: number; leased: number; delayed: number; parked: number };
  /** Records that were removed before a worker had handled them. */
  skipped?: number;
  streams: QueuedStream[];
  next_start_after: string | null;
}

export interface StreamSummary {
  records: number;
  bytes: number | null;
  tail: WirePosition;
  closed: boolean;
  /** The class in effect, which may differ from the configured one. */
  storage_class: string;
}

export type ListQuery = { prefix: string; start_after?: string; limit: number; summary?: "true" };

export interface Page<T> {
  items: T[];
  more: boolean;
}

export interface StreamConfig {
  storage_class?: string | null;
  retention_policy?: { age?: U64; infinite?: object } | null;
  timestamping?: { mode?: string | null; uncapped?: boolean | null } | null;
  delete_on_empty?: { min_age_secs?: U64 } | null;
}

export interface BasinConfig {
  create_stream_on_append?: boolean;
  create_stream_on_read?: boolean;
  stream_cipher?: string | null;
  default_stream_config?: StreamConfig | null;
}

export interface WirePosition {
  seq_num: U64;
  timestamp: U64;
}

/** Header names, header values and the body are base64. */
export interface Content {
  headers: [string, string][];
  body: string;
}

export interface WireBatch {
  records?: (WirePosition & Partial<Content>)[];
  tail?: WirePosition | null;
}

export interface StreamRecord extends Content {
  seq: bigint;
  timestamp: bigint;
  /** Whether requested records before this one were trimmed or have expired. */
  afterGap: boolean;
}

export interface Batch {
  records: StreamRecord[];
  tail: bigint | null;
}

export interface AppendInput {
  records: (Content & { timestamp?: bigint | undefined })[];
  match_seq_num?: bigint | undefined;
  fencing_token?: string | undefined;
}

export interface ErrorBody {
  code?: string;
  message?: string;
  reason?: string;
  seq_num_mismatch?: U64;
  fencing_token_mismatch?: string;
  tail?: WirePosition;
}

export type NameSet = { exact?: string; prefix?: string } | null | undefined;

export interface Scope {
  basins?: NameSet;
  streams?: NameSet;
  access_tokens?: NameSet;
  op_groups?: Record<string, { read?: boolean; write?: boolean } | null> | null;
  ops?: string[] | null;
}

export interface TokenInfo {
  id: string;
  expires_at?: string | null | undefined;
  auto_prefix_streams: boolean;
  scope: Scope;
  issuers?: string[];
}

export interface Series {
  name: string;
  /** Unix seconds and a value. */
  values: [number, number][];
}

export interface Metric {
  accumulation?: Series;
  gauge?: Series;
  label?: { values: string[] };
}
