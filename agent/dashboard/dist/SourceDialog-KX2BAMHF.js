import{c as o}from"/assets/chunk-FYZHYQ56.js";import"/assets/chunk-HIHHI6ZW.js";import"/assets/chunk-VI5WWY64.js";export{o as SourceDialog};
