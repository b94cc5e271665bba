import{c as o}from"/assets/chunk-TP7ZUROX.js";import"/assets/chunk-DECHR6GE.js";import"/assets/chunk-FWVTUCIP.js";export{o as SourceDialog};
