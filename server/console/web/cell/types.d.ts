/** The response of `GET /v1/cell`; see server/node/src/overview/report.rs. */
export interface Report {
  at: string;
  cluster: string | null;
  verdict: string;
  reasons: string[];
  conditions: { name: string; node: string | null; why: string; remedy: string; degrades: boolean }[];
  nodes: CellNode[];
  zones: { zone: number; store: string; state: string; why: string }[];
  channels: Channel[];
  moves: { at: string; basin: string; stream: string; from: number; to: number; why: string; paused_ms: number }[];
  traffic: Rates;
  top_streams: (Rates & { basin: string; stream: string })[];
  backups: Backups | null;
  incomplete: string[];
}

interface CellNode {
  node: string;
  zone: string;
  role: string;
  leader: boolean;
  state: string;
  address: string;
  channels: number;
  bytes_per_second: number | null;
  lag: number | null;
  heartbeat_age_ms: number | null;
}

interface Channel {
  channel: number;
  class: string;
  owner: string | null;
  state: string;
  open_streams: number;
  bytes_per_second: number | null;
}

interface Rates {
  append_bytes_per_second: number;
  read_bytes_per_second: number;
  requests_per_second: number;
}

interface Backups {
  target: string;
  every_secs: number;
  keep_secs: number;
  recent: { id: string; began_at: string; took_ms: number; basins: number; streams: number; bytes: number }[] | null;
  error: string | null;
}

/** The response of `GET /v1/account`; see server/service/src/account/types.rs. */
export interface Account {
  location: string;
  problem: string | null;
  locations: AccountLocation[];
}

export interface AccountLocation {
  name: string;
  url: string;
  role: string;
  is_default: boolean;
  revision: number | null;
  problem: string | null;
  basins: string[];
}
