// The components that pages are made of.
export { Button } from "./Button";
export { ConfirmDialog, Dialog } from "./Dialog";
export { Checkbox, SelectField, TextField } from "./fields";
export { Icon, type IconName } from "./Icon";
export { Card, Page, Tabs } from "./layout";
export { Notice, type Tone } from "./Notice";
export { Empty, Failed, Loaded, Loading, NotPermitted } from "./states";
export { type Column, Table } from "./Table";
export { toast } from "./toasts";
export { Badge, Bytes, Facts, KeyRange, Meter, Name, Stats } from "./values";
