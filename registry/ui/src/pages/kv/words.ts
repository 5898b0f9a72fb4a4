import { words } from "../../lib/words";

/** Texts that several components of this page share. */
export const t = words(
  {
    title: "Key/Value",
    top: "All keys",
    cancel: "Cancel",
    close: "Close",
    reason: "Reason (optional)",
    reasonHint: "Kept with the change",
    delete: "Delete",
    deleteName: "Delete {name}",
    deleted: "Deleted {name}",
    empty: "empty",
    binary: "binary, {size}",
    gone: "deleted",
    keys: "{n} {n|key|keys}",
    flagsChange: "Flags: {before} → {after}",
    leftOut: "Your token may not read all of {name}, so the keys that it cannot read are left out.",
  },
  {
    title: "键值",
    top: "所有键",
    cancel: "取消",
    close: "关闭",
    reason: "原因（可选）",
    reasonHint: "随更改一起保存",
    delete: "删除",
    deleteName: "删除 {name}",
    deleted: "已删除 {name}",
    empty: "空",
    binary: "二进制，{size}",
    gone: "已删除",
    keys: "{n} 个键",
    flagsChange: "标志：{before} → {after}",
    leftOut: "您的令牌无权读取 {name} 的全部内容，无权读取的键已被略过。",
  },
);
