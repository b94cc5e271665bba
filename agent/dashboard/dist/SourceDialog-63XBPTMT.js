import{c as o}from"/assets/chunk-PD7UUGXD.js";import"/assets/chunk-7Z7O4L44.js";import"/assets/chunk-F3I3ZMWP.js";export{o as SourceDialog};
