// Protobuf's wire format, without a schema.

export interface Field {
  number: number;
  /** An integer, or the bytes of a string, a message or a packed list. */
  value: bigint | Uint8Array;
}

const ENDS_EARLY = "it ends in the middle of a field";

class Cursor {
  private at = 0;

  constructor(private readonly bytes: Uint8Array) {}

  get done(): boolean {
    return this.at === this.bytes.length;
  }

  take(length: number): Uint8Array {
    if (length > this.bytes.length - this.at) throw new Error(ENDS_EARLY);
    this.at += length;
    return this.bytes.subarray(this.at - length, this.at);
  }

  varint(): bigint {
    let value = 0n;
    for (let shift = 0n; shift < 70n; shift += 7n) {
      const byte = this.bytes[this.at++];
      if (byte === undefined) throw new Error(ENDS_EARLY);
      value |= BigInt(byte & 0x7f) << shift;
      if (byte < 0x80) return BigInt.asUintN(64, value);
    }
    throw new Error("an integer has more than 64 bits");
  }

  fixed(length: number): bigint {
    return this.take(length).reduceRight((value, byte) => (value << 8n) | BigInt(byte), 0n);
  }
}

/** Splits a message into its fields. Throws if the bytes are not a message. */
export function fieldsOf(message: Uint8Array): Field[] {
  const cursor = new Cursor(message);
  const fields: Field[] = [];
  while (!cursor.done) {
    const tag = Number(cursor.varint());
    if (tag < 8 || tag >= 2 ** 32) throw new Error("a field has an invalid number");
    const [number, type] = [tag >>> 3, tag & 7];
    if (type === 0) fields.push({ number, value: BigInt.asIntN(64, cursor.varint()) });
    else if (type === 2) fields.push({ number, value: cursor.take(Number(cursor.varint())) });
    else if (type === 1 || type === 5) fields.push({ number, value: cursor.fixed(type === 1 ? 8 : 4) });
    else throw new Error(`field ${number} has the unknown wire type ${type}`);
  }
  return fields;
}
