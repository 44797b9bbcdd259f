export type Child = Node | string | false | null | undefined | Child[];
export type Attributes = Record<string, string | number | boolean | null | undefined>;
export type Tone = "plain" | "good" | "warn" | "bad" | "info";
